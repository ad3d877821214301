"""The work of ``kvgossip diff``: walk over two sides together, in the order of the keys.

Two nodes that hold the same entry have the same ETag for it, so no values are read for those. All other keys
are looked at again some time later, with their values. By then a write has reached the other node, and two
clusters that hold the same values count as equal. A key that has changed since the last look is looked at
once more. At the last look it differs if one side has not changed: nothing reaches that one.

A page of each side is held at a time, and the keys that wait for their second look.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from kvgossip.cli.client.batches import named, shown_name
from kvgossip.cli.client.client import Client
from kvgossip.cli.data.diff_sources import NOTHING, ExportSide, Look, NodeSide, Side
from kvgossip.cli.files.input_file import opened, seekable
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.cli.terminal.humanize import counted
from kvgossip.cli.terminal.output import Listing, note
from kvgossip.model.ids import Key, Kind, kind_of

WAITING_MAX = 10_000
"""Keys that wait for their second look."""
PAUSE_S = 1.0
"""Between two looks. News usually reach all nodes in a fraction of it."""
LOOKS_MAX = 5


class Suspect(NamedTuple):
    """A key that differed when it was last looked at."""

    key: Key
    a: Look
    b: Look


def compare(
    a: Nodes | str, b: Nodes | str, *, prefix: str, kinds: Sequence[str], output: str | None
) -> ExitCode:
    """Print the keys that differ. Each side is a node, or the name of an export; not both are exports."""
    numbers = tuple(Kind[kind.upper()] for kind in kinds)
    has_file = isinstance(a, str) or isinstance(b, str)
    node = Client(b if isinstance(a, str) else a)
    with ExitStack() as files:

        def side(given: Nodes | str) -> Side:
            if isinstance(given, Nodes):
                return NodeSide(given, prefix, numbers, has_values=has_file)
            file = files.enter_context(seekable(files.enter_context(opened(given))))
            return ExportSide(file, "stdin" if given == "-" else given, prefix, numbers, node)

        work = _Comparison(side(a), side(b), 0.0 if has_file else PAUSE_S, Listing(output))
        work.run()
    print(
        f"{counted(work.differ_count, 'key differs', 'keys differ')},"
        f" {counted(work.same_count, 'is', 'are')} the same",
        file=sys.stderr,
    )
    if work.moving_count:
        note(f"{counted(work.moving_count, 'key')} kept changing and could not be compared")
    return ExitCode.CONFLICT if work.differ_count else ExitCode.OK


class _Comparison:
    def __init__(self, a: Side, b: Side, pause_s: float, listing: Listing) -> None:
        self._listing = listing
        self._a = a
        self._b = b
        self._pause_s = pause_s
        self.same_count = 0
        self.differ_count = 0
        self.moving_count = 0
        """Keys that differed at each look, and changed on both sides before the last one."""

    def run(self) -> None:
        waiting: list[Suspect] = []
        for suspect in _pairs(self._a.read(), self._b.read()):
            if _is_same(suspect.a, suspect.b):
                self.same_count += 1
                continue
            waiting.append(suspect)
            if len(waiting) == WAITING_MAX:
                self._settle(waiting)
                waiting = []
        self._settle(waiting)
        self._listing.close()

    def _settle(self, waiting: list[Suspect]) -> None:
        """Look at keys again until it is clear whether they differ, and print those that do, in order."""
        differing: list[Suspect] = []
        for looks_left in reversed(range(LOOKS_MAX)):
            if not waiting:
                break
            time.sleep(self._pause_s)
            moving = []
            for before, now in zip(waiting, self._look(waiting), strict=True):
                still_count = (before.a.version == now.a.version) + (before.b.version == now.b.version)
                if _is_same(now.a, now.b):
                    self.same_count += 1
                elif still_count == 2 or (still_count == 1 and not looks_left):
                    differing.append(now)
                else:
                    moving.append(now)
            waiting = moving
        self.moving_count += len(waiting)
        self.differ_count += len(differing)
        for key, a, b in sorted(differing):
            what = "only-B" if not a.content else "differs" if b.content else "only-A"
            line = f"{what}\t{kind_of(key).name.lower()}\t{shown_name(key)}"
            self._listing.add(line, {"difference": what, **named(key)})

    def _look(self, waiting: Sequence[Suspect]) -> Iterator[Suspect]:
        keys, seen_a, seen_b = zip(*waiting, strict=True)
        return map(Suspect, keys, self._a.look(keys, seen_a), self._b.look(keys, seen_b))


def _pairs(a: Iterator[tuple[Key, Look]], b: Iterator[tuple[Key, Look]]) -> Iterator[Suspect]:
    """Every key of either side, in order, with what each side has."""
    marked = merge(
        ((key, 0, seen) for key, seen in a), ((key, 1, seen) for key, seen in b), key=itemgetter(0)
    )
    for key, same in groupby(marked, key=itemgetter(0)):
        found = {side: seen for _, side, seen in same}
        yield Suspect(key, found.get(0, NOTHING), found.get(1, NOTHING))


def _is_same(a: Look, b: Look) -> bool:
    return a.version == b.version if a.content is None or b.content is None else a.content == b.content
