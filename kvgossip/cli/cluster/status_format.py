"""How a node is, in words for people: what ``kvgossip status`` shows of the answer of ``/v1/status``."""

from collections.abc import Iterator
from typing import Any, TypeAlias

from kvgossip.cli.cluster.joined import Seed
from kvgossip.cli.cluster.lag import describe_lag
from kvgossip.cli.cluster.retirement import lines

Status: TypeAlias = dict[str, Any]

TROUBLES = {
    "clock-wrong": "its clock is wrong",
    "loop-stalled": "it is too busy to respond in time",
    "stopping": "it is stopping",
}
"""What a trouble means, by its name in the API. Other troubles come with a reason."""
ONLY_HERE = ("127.", "[::1]:", "localhost:")
"""How the addresses of nodes on this machine begin. Nobody reads along there."""
NAMES_MAX = 5
NO_MAJORITY = (
    "automatic removal of down members is blocked, because at least half of the members are down and this"
    " node may be on the minority side of a network partition; if they will never return, run `kvgossip"
    " forget --all-down`"
)


def describe(status: Status, key_count: int | None) -> Iterator[tuple[str, str]]:
    """What a person wants to know, each part with its name. ``key_count``: keys with a value, if known."""
    yield "node", status["node"]
    yield "cluster", status["cluster"]
    yield "release", status["software"]
    yield "health", "; ".join(_health(status))
    if lag := status.get("lag"):  # a node of 0.3.0 does not report it
        yield from describe_lag(lag)
    members = status.get("members")  # a node of 0.3.0 does not say
    if members is not None:
        yield "members", _members(members)
        if not members["has_majority"]:
            yield "warning", NO_MAJORITY
    retirement = status["retirement"]
    if key_count is None:
        yield "entries", f"{status['entries']:,} (keys, elements, history records and tombstones)"
    else:
        yield "keys", f"{key_count:,}"
    if retirement["waiting"] or retirement["is_behind"]:
        yield "deleted", "; ".join(lines(retirement))
    yield "root", f"{status['root']} (Merkle root)"
    if correction_ms := status["clock_correction_ms"]:
        yield "clock", f"corrected by {correction_ms / 1000:+,.3f} s to match the majority of nodes"
    elsewhere = [to for to in status.get("unencrypted_links", ()) if not to.startswith(ONLY_HERE)]
    if elsewhere:
        yield "links", f"not encrypted with {', '.join(elsewhere)}"
    if bbr_refused_because := status.get("bbr_refused_because"):
        yield "congestion", f"slow links do not use BBR, because {bbr_refused_because}"
    yield from _seeds(status["seeds"])


def _seeds(seeds: list[Seed]) -> Iterator[tuple[str, str]]:
    """A row for each seed. A reason is spelled out once, because it comes with advice."""
    first_with: dict[str, str] = {}
    for seed in seeds:
        name, state, reason = seed["seed"], seed["state"], seed["reason"]
        if reason:
            first = first_with.setdefault(reason, name)
            state += f" ({reason})" if first == name else f" (same reason as {first})"
        yield f"seed {name}", state


def _members(members: dict[str, Any]) -> str:
    """For example ``1 of 3 alive (alpha, beta down)``."""
    absent = [f"{_some(members[state])} {state}" for state in ("suspect", "down") if members[state]]
    if members["replaced"]:
        absent.append(f"an earlier instance of {_some(sorted(set(members['replaced'])))} is still listed")
    counts = f"{members['alive']} of {members['count']} alive"
    return f"{counts} ({'; '.join(absent)})" if absent else counts


def _some(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more


def _health(status: Status) -> Iterator[str]:
    refused_because = status["read_only_because"]
    incomplete_because = status.get("incomplete_because")  # a node of 0.2.0 does not say
    troubles = [name for name in status["troubles"] if name in TROUBLES or refused_because is None]
    if incomplete_because is not None:  # that says it better
        troubles = [name for name in troubles if name not in ("starting", "data-incomplete")]
    if not status["is_ready"]:
        troubles = [name for name in troubles if name in TROUBLES]
        yield (
            f"not serving clients, because it {status.get('not_ready_because') or 'is starting or stopping'}"
        )
    elif refused_because is not None:
        yield f"reads work, but writes are rejected ({refused_because})"
    elif not troubles:
        yield "reads and writes work"
    for name in troubles:
        yield TROUBLES.get(name, name)
    if incomplete_because is not None and status["is_ready"]:
        yield f"it {incomplete_because}"
