"""Reads and writes a table, which is a text file with one line per combination."""

from pathlib import Path
from typing import NamedTuple

from bench.lag.combinations import ALL, Combination

HEADER = """\
# Simulated replication lag and traffic, written by `python -m bench lag --write`.
# cluster link disk load: figure=median/highest of the seeds
"""


class Summary(NamedTuple):
    median: int
    highest: int


Row = dict[str, Summary]
Table = dict[Combination, Row]


class TableError(Exception):
    """A table is malformed, or lacks what is to be compared."""


def read_table(path: Path) -> Table:
    table: Table = {}
    for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1):
        if not line.strip() or line.startswith("#"):
            continue
        try:
            name, figures = line.split(":")
            fields = (field.split("=") for field in figures.split())
            row = {figure: Summary(*map(int, values.split("/"))) for figure, values in fields}
            table[Combination(*name.split())] = row
        except TypeError, ValueError:
            raise TableError(f"{path}:{number}: not a row of a lag table") from None
    return table


def write_table(path: Path, table: Table) -> None:
    path.write_text(HEADER + format_rows(table))


def format_rows(table: Table) -> str:
    """The order and the column widths are fixed, so that a diff shows only the rows that changed."""
    return "".join(
        _format_row(combination, table[combination]) for combination in ALL if combination in table
    )


def _format_row(combination: Combination, row: Row) -> str:
    fields = (f"{figure}={median}/{highest}".ljust(20) for figure, (median, highest) in row.items())
    return " ".join([f"{combination}:".ljust(31), *fields]).rstrip() + "\n"
