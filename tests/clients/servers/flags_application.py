"""An application that sets the OpenFeature provider at import, without waiting. Servers load this file."""

import json
import os

from openfeature import api
from openfeature.event import ProviderEvent

from kvgossip import Client
from kvgossip.openfeature import Flags

changes = []
api.add_handler(
    ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, lambda event: changes.append(event.flags_changed)
)
api.set_provider(Flags(Client()))


def wsgi(environ, start_response):
    flags = api.get_client()
    value, status = flags.get_boolean_value("ui", False), flags.get_provider_status().value
    body = json.dumps({"pid": os.getpid(), "value": value, "status": status, "changes": changes}).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
