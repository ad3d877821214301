"""The demo's output: a live table on a terminal, and plain lines otherwise."""

import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass

from rich import box
from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

ROOT_CHARS_SHOWN = 12
HEADER = ("node", "entries", "Merkle root", "rumors", "anti-entropy bytes")

CAPTION = "Nodes with the same Merkle root hold the same data."


@dataclass(frozen=True, slots=True)
class StatusRow:
    """A snapshot of one node's status. ``root`` is None if the node did not respond."""

    name: str
    entries: int = 0
    root: str | None = None
    hot_rumors: int = 0
    exchange_bytes: int = 0

    def cells(self) -> tuple[str, ...]:
        if self.root is None:
            return (self.name, "-", "no response", "-", "-")
        return (
            self.name,
            f"{self.entries:,}",
            self.root[:ROOT_CHARS_SHOWN],
            f"{self.hot_rumors:,}",
            f"{self.exchange_bytes:,}",
        )


class DemoView:
    """Prints plain lines, and the table at the end of each step."""

    def __init__(self) -> None:
        self._started_s = time.monotonic()
        self._rows: list[StatusRow] = []

    def begin(self, title: str) -> None:
        """Print the heading of the next step."""
        self._end_step()
        print(title, flush=True)

    def log(self, line: str) -> None:
        """Print a permanent, timestamped line."""
        print(f"{self._timestamp()}{line}", flush=True)

    def show(self, rows: Sequence[StatusRow]) -> None:
        """Update the state of the nodes."""
        self._rows = list(rows)

    def close(self) -> None:
        self._end_step()

    def _end_step(self) -> None:
        if not self._rows:
            return
        lines = [HEADER, *(row.cells() for row in self._rows)]
        self._rows = []
        for name, entries, root, hot, exchanged in lines:
            traffic = f"{hot:>6}  {exchanged:>18}"
            print(f"{'':9}{name:<5}{entries:>7}  {root:<{ROOT_CHARS_SHOWN}}  {traffic}")
        sys.stdout.flush()

    def _timestamp(self) -> str:
        return f"{time.monotonic() - self._started_s:5.1f} s  "


def open_view() -> DemoView:
    return LiveView(Console(highlight=False)) if sys.stdout.isatty() else DemoView()


class LiveView(DemoView):
    def __init__(self, console: Console) -> None:
        super().__init__()
        self._live = Live(console=console, auto_refresh=False)
        self._live.start()

    def begin(self, title: str) -> None:
        self._live.console.print(Text(title, style="bold"))

    def log(self, line: str) -> None:
        columns = Table.grid()  # indents wrapped lines past the timestamp
        columns.add_column(no_wrap=True)
        columns.add_column(overflow="fold")
        columns.add_row(Text(self._timestamp(), style="dim"), Text(line))
        self._live.console.print(columns)

    def show(self, rows: Sequence[StatusRow]) -> None:
        table = Table(box=box.ROUNDED, caption=CAPTION, caption_justify="left")
        for name in HEADER:
            table.add_column(
                name, justify="left" if name in ("node", "Merkle root") else "right", min_width=len(name)
            )
        roots = [row.root for row in rows]
        for row in rows:
            name, entries, root, *rest = row.cells()
            color = "green" if roots.count(row.root) == len(rows) else "yellow"
            table.add_row(name, entries, Text(root, style=color), *rest)
        self._live.update(table, refresh=True)

    def close(self) -> None:
        self._live.stop()
