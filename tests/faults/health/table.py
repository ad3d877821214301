"""The expected reactions, as plain data. The manual has the same table."""

from typing import NamedTuple


class Row(NamedTuple):
    problem: str | None
    """The health problems that the subject reports, sorted. It must report none if this is None."""
    readyz: str
    """The status code of ``/readyz``."""
    status: str
    """``kvgossip status`` *passes* or *fails*. If ``status --local`` differs, the cell says so."""
    python_client: str
    """The client *stays* with the subject, *moves* to another node, or its *write fails*."""
    follower: str
    """It *may move* if the condition blocks the subject's links at times, so that it reports ``isolated``."""
    sentinel_client: str
    max_staleness: str
    """A read with a limit that the subject's data may exceed is *served* with current data, or *rejected*."""
    other_nodes: str
    """Replication between the other nodes is *unaffected*, or *delayed*."""


OBSERVERS = Row._fields[1:]

HEALTHY = Row(None, "200", "passes", "stays", "stays", "stays", "served", "unaffected")
"""Also the row of every condition once it has ended."""

# fmt: off
TABLE = {
    "hung disk":
        Row("disk-stalled", "503", "fails", "moves", "moves", "moves", "rejected", "unaffected"),
    "slow disk":
        Row("disk-slow", "200", "passes", "stays", "stays", "stays", "served", "unaffected"),
    "full disk":
        Row("disk-full", "200", "fails", "write fails", "moves", "moves", "rejected", "unaffected"),
    "freeze and thaw":
        Row("paused", "503", "passes", "stays", "moves", "moves", "rejected", "unaffected"),
    "suspend":
        Row("paused", "503", "passes", "stays", "moves", "moves", "rejected", "unaffected"),
    "restart behind a backlog":
        Row("catching-up", "503", "passes", "stays", "moves", "moves", "rejected", "unaffected"),
    "isolation":
        Row("isolated, no-majority", "200", "passes", "stays", "moves", "stays", "rejected", "unaffected"),
    "lost large packets":
        Row("replication-stalled", "200", "fails, except with --local",
            "stays", "may move", "stays", "rejected", "unaffected"),
    "long GC pass":
        Row(None, "200", "passes", "stays", "stays", "stays", "served", "unaffected"),
}
# fmt: on
