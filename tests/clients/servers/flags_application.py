"""An application that sets the OpenFeature provider at import, without waiting. Servers load this file.

Each worker writes the changes that its event handler gets into a file of its own.
"""

import json
import os

from openfeature import api
from openfeature.event import ProviderEvent

from kvgossip import Client
from kvgossip.openfeature import Flags


def record_change(event):
    with open(f"changes-{os.getpid()}", "a") as file:
        print(*event.flags_changed, file=file)


api.add_handler(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, record_change)
api.set_provider(Flags(Client()))


def evaluate():
    flags = api.get_client()
    value, status = flags.get_boolean_value("ui", False), flags.get_provider_status().value
    return {"pid": os.getpid(), "value": value, "status": status}


def wsgi(environ, start_response):
    body = json.dumps(evaluate()).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
