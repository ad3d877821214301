"""A minimal Maelstrom, which starts adapter processes, routes their messages and acts as a client."""

import json
import os
import select
import subprocess
import sys
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any

from tests.waiting import DEADLINE_S, until

CLIENT = "c1"

Json = dict[str, Any]


class Router:
    """The network and its single client. It routes messages while it waits for a response."""

    def __init__(self, node_count: int, workload: str, tuning: Sequence[str] = ()) -> None:
        self.node_ids = [f"n{number}" for number in range(1, node_count + 1)]
        self.frame_count = 0
        self.dropped_count = 0
        self._blocked: set[frozenset[str]] = set()
        self._last_id = 0
        self._responses: dict[int, Json] = {}
        self._partial_lines: dict[str, bytes] = dict.fromkeys(self.node_ids, b"")
        command = [sys.executable, "-m", "tests.simulation.maelstrom", "--workload", workload]
        command += [word for change in tuning for word in ("--tuning", change)]
        self._nodes = {
            node_id: subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0
            )
            for node_id in self.node_ids
        }
        self._pipes: dict[int, str] = {}
        for node_id, process in self._nodes.items():
            assert process.stdout is not None
            self._pipes[process.stdout.fileno()] = node_id

    def __enter__(self) -> Router:
        for node_id in self.node_ids:
            body = {"type": "init", "node_id": node_id, "node_ids": self.node_ids}
            assert self.request(node_id, body)["type"] == "init_ok"
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for process in self._nodes.values():
            assert process.stdin is not None
            process.stdin.close()
        for process in self._nodes.values():
            assert process.stdout is not None
            process.stdout.read()
            assert process.wait(DEADLINE_S) == 0, "a node ends with its stdin"
            process.stdout.close()

    def request(self, node_id: str, body: Json) -> Json:
        """Send a client request, and return the body of the response."""
        number = self.send(node_id, body)
        self.route_until(lambda: number in self._responses, f"{node_id} responds to {body}")
        return self._responses.pop(number)

    def route_until(self, condition: Callable[[], bool], description: str) -> None:
        until(lambda: condition() or self.pump(0.05), description, pause_s=0)

    def send(self, node_id: str, body: Json) -> int:
        """Send a client request without waiting, and return its message ID."""
        self._last_id += 1
        self._deliver({"src": CLIENT, "dest": node_id, "body": {**body, "msg_id": self._last_id}})
        return self._last_id

    def partition(self, one_side: Sequence[str], other_side: Sequence[str]) -> None:
        self._blocked = {frozenset((first, second)) for first in one_side for second in other_side}

    def heal(self) -> None:
        self._blocked.clear()

    def pump(self, seconds: float) -> None:
        """Route the messages that arrive within ``seconds``."""
        ready, _, _ = select.select(list(self._pipes), [], [], seconds)
        for pipe in ready:
            node_id = self._pipes[pipe]
            data = os.read(pipe, 1 << 16)
            assert data, f"{node_id} has died"
            *lines, self._partial_lines[node_id] = (self._partial_lines[node_id] + data).split(b"\n")
            for line in lines:
                self._route(node_id, json.loads(line))

    def _route(self, node_id: str, message: Json) -> None:
        assert message["src"] == node_id
        if message["dest"] == CLIENT:
            self._responses[message["body"]["in_reply_to"]] = message["body"]
        elif frozenset((node_id, message["dest"])) in self._blocked:
            self.dropped_count += 1
        else:
            self.frame_count += 1
            self._deliver(message)

    def _deliver(self, message: Json) -> None:
        pipe = self._nodes[message["dest"]].stdin
        assert pipe is not None
        pipe.write(json.dumps(message).encode() + b"\n")
