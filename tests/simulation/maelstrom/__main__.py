"""``python -m tests.simulation.maelstrom``: a node that Maelstrom runs over stdin and stdout.

Messages are lines of JSON. A single thread waits for input until the replica's next deadline, passes it to
the replica, and writes the outgoing messages. Neither asyncio nor aiohttp is imported, so a node starts
quickly. Maelstrom saves stderr in its log.

Maelstrom needs an executable, so save this script as ``node``::

    #!/bin/sh
    tuning="--tuning rumor_targets=mail --tuning rumor_coalesce_ms=295"
    tuning="$tuning --tuning probe_interval_ms=5000 --tuning news_interval_ms=500"
    cd /path/to/the/checkout
    exec .venv/bin/python -m tests.simulation.maelstrom --workload broadcast $tuning

Then run ``maelstrom test -w broadcast --bin ./node --node-count 25 --time-limit 20 --rate 100
--latency 100``. The adapter has been tested only with the router in ``tests/maelstrom``.
"""

import argparse
import json
import os
import select
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import fields
from random import SystemRandom
from typing import Any

from kvgossip.config import Mechanism, RumorDirection, RumorTargets, Tuning
from kvgossip.replica.interface.effects import Now
from tests.simulation.maelstrom.node import MaelstromNode, Message
from tests.simulation.maelstrom.workloads import WORKLOADS

READ_BYTES = 1 << 16
_PARSERS: dict[type, Callable[[str], object]] = {
    kind: kind for kind in (int, float, Mechanism, RumorDirection, RumorTargets)
}


def main(argv: Sequence[str] | None = None) -> None:
    """Run until stdin ends."""
    arguments = _parser().parse_args(argv)
    messages = _MessageReader(0)
    received: list[Message] = []
    while (init := next(filter(_is_init, received), None)) is None:
        if messages.has_ended:
            return
        received += messages.wait(None)  # frames of nodes that started earlier may come first
    received.remove(init)
    node = MaelstromNode(
        init, workload=arguments.workload, tuning=_tuning(arguments.tuning), rng=SystemRandom(), now=_now()
    )
    while not messages.has_ended:
        for message in received:
            node.handle(message, _now())
        deadline_ms = node.next_deadline_ms()
        if deadline_ms is not None and deadline_ms <= _now().monotonic_ms:
            node.handle_timer(_now())
            deadline_ms = node.next_deadline_ms()
        _write_outputs(node)
        received = messages.wait(None if deadline_ms is None else max(0, deadline_ms - _now().monotonic_ms))


class _MessageReader:
    """Reads newline-delimited JSON messages from a file descriptor."""

    def __init__(self, descriptor: int) -> None:
        self.has_ended = False
        self._descriptor = descriptor
        self._partial_line = b""

    def wait(self, timeout_ms: int | None) -> list[Message]:
        """Return the messages that arrive in time. Without a timeout, block until a message or EOF."""
        while True:
            timeout_s = None if timeout_ms is None else timeout_ms / 1_000
            ready, _, _ = select.select([self._descriptor], [], [], timeout_s)
            if not ready:
                return []
            data = os.read(self._descriptor, READ_BYTES)
            if not data:
                self.has_ended = True
                return []
            messages = list(self._split(data))
            if messages or timeout_ms is not None:
                return messages

    def _split(self, data: bytes) -> Iterator[Message]:
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        return map(json.loads, filter(None, lines))


def _is_init(message: Message) -> bool:
    body = message["body"]
    return isinstance(body, dict) and body["type"] == "init"


def _write_outputs(node: MaelstromNode) -> None:
    for event in node.take_events():
        print(event.name, *(f"{name}={value}" for name, value in event.fields.items()), file=sys.stderr)
    for message in node.take_outputs():
        sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


def _now() -> Now:
    return Now(time.monotonic_ns() // 1_000_000, time.time_ns() // 1_000_000)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.maelstrom", description=__doc__)
    parser.add_argument("--workload", choices=sorted(WORKLOADS), default="broadcast")
    parser.add_argument(
        "--tuning",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="a field of Tuning; may be repeated",
    )
    return parser


def _tuning(overrides: Sequence[str]) -> Tuning:
    """Apply ``NAME=VALUE`` overrides to the defaults. Raises ``SystemExit`` if one cannot be parsed."""
    defaults = {field.name: field.default for field in fields(Tuning)}
    changes: dict[str, Any] = {}
    for text in overrides:
        name, _, value = text.partition("=")
        default = defaults.get(name)
        try:
            changes[name] = value == "true" if isinstance(default, bool) else _PARSERS[type(default)](value)
        except KeyError, ValueError:
            raise SystemExit(f"--tuning {text}: there is no such setting or value") from None
    return Tuning(**changes)


if __name__ == "__main__":
    main()
