"""Opens a watch over HTTP and reads its events."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection

from tests.api.server import RunningServer
from tests.waiting import DEADLINE_S


class EventReader:
    """Parses the events of one stream, and tracks the latest resume token."""

    def __init__(self, response):
        self.response, self.token = response, None

    def next(self):
        while line := self.response.readline():
            if line.startswith(b"id:"):
                self.token = line[3:].strip().decode()
            elif line.startswith((b"data: ", b"{")):
                event = json.loads(line.removeprefix(b"data: "))
                self.token = event.get("token", self.token)
                return event
        return None

    def until(self, kind):
        """All events up to the first one of a kind."""
        received = [self.next()]
        while received[-1]["event"] != kind:
            received.append(self.next())
        return received


@contextmanager
def open_watch(server: RunningServer, target: str, **headers: str) -> Iterator[EventReader]:
    connection = HTTPConnection("127.0.0.1", server.port, timeout=DEADLINE_S)
    try:
        connection.request("GET", target, headers={name.replace("_", "-"): headers[name] for name in headers})
        # The response of a stream owns the socket, so closing the connection alone leaves the watch open.
        with connection.getresponse() as response:
            assert response.status == 200, response.read()
            yield EventReader(response)
    finally:
        connection.close()
