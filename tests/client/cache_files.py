"""Cache files of followers, and the events that fill them."""

import re

from kvgossip.client.following.live_mapping import LiveMapping
from kvgossip.client.following.subscription import StreamSource

PRESENT = {"event": "present", "token": "present"}
FIRST_RELEASE = (
    b'{"format": 1, "prefix": "", "token": "t", "heard_ms": 1, "items": '
    b'{"old": {"value_base64": "MQ==", "type": "application/json", "etag": "1", "expires_ms": null}}}'
)


def load(file, prefix=""):
    """Load the file as a client of the node that it came from."""
    nodes = [StreamSource(url) for url in re.findall(r'"url": "(.*?)"', file.read_text())] if prefix else []
    return LiveMapping(prefix, json=False, on_change=None, cache_file=file, nodes=nodes)


def feed(mapping, *events):
    for event in events:
        mapping._apply(mapping._tracker.handle_line(event))


def put(key, **fields):
    return {"event": "put", "key": key, "etag": "1", "value": "", "token": "scan", **fields}
