"""How a node is, in words for people: what ``kvgossip status`` shows of the answer of ``/v1/status``."""

from collections.abc import Iterator
from typing import Any, TypeAlias

from kvgossip.cli.cluster.retirement import lines
from kvgossip.cli.terminal.humanize import counted, duration
from kvgossip.errors import by_reason

# MERGED: What a node says of its seeds, for every command that shows it.

Seed: TypeAlias = dict[str, str]
"""As ``/v1/status`` has it."""


def said(seed: Seed) -> str:
    """The last answer of a seed."""
    return f"{seed['state']}: {seed['reason']}" if seed["reason"] else seed["state"]


def why_alone(answer: dict[str, Any], *, lists_seeds: bool = True) -> str | None:
    """Why the node belongs to no cluster although it has seeds, or knows members; None if it does.

    Without ``lists_seeds``, the state of each seed is left out: the caller has shown it already.
    """
    if answer["has_joined"]:
        return None
    refused_because = answer["refused_because"]
    if refused_because is not None:
        return f"not joined, so writes to this node are not replicated ({refused_because})"
    summary = "not joined through any seed, so writes to this node are not replicated"
    if not lists_seeds:
        return summary
    others = (
        (seed["seed"], f"{seed['state']} ({seed['reason']})" if seed["reason"] else seed["state"])
        for seed in answer["seeds"]
        if seed["state"] != "itself"
    )
    return f"{summary}: {by_reason(others, between=' ')}"


def unreached_seeds_warning(answer: dict[str, Any]) -> str | None:
    """The warning for a node that has joined some peers, but may be cut off from the rest of its cluster."""
    seeds = answer.get("unreached_seeds")  # release 0.4.0 does not report them
    if not seeds or not answer["has_joined"]:
        return None
    return (
        f"never reached {'seed' if len(seeds) == 1 else 'seeds'} {', '.join(seeds)} since this node started,"
        " so it may be missing members and their data; check the network path, or correct --seeds"
    )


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


# MERGED: The lag of a node in words: what ``kvgossip status`` shows of the ``lag`` field of ``/v1/status``.

_REASONS = {"bootstrap": "bootstrapping", "restore": "syncing after a restore"}
_UNITS = (("GB", 1e9), ("MB", 1e6), ("kB", 1e3))
_SOON_MS = 2_000


def describe_lag(lag: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield a row that says how much is missing, and one that says how fast it arrives."""
    yield "lag", f"{_REASONS.get(lag['reason'], 'catching up')}, {_missing(lag)}"
    yield "progress", _progress(lag)


def _missing(lag: dict[str, Any]) -> str:
    count, size = lag["missing_entries"], lag["missing_bytes"]
    if count is None:
        return "behind by an unknown number of entries"
    if count == 0:
        return "finishing the comparison with a peer"
    in_bytes = f" ({_size(size)})" if size else ""
    rounded = round(count, min(3 - len(str(count)), 0))
    return f"about {counted(rounded, 'entry', 'entries')}{in_bytes} behind"


def _progress(lag: dict[str, Any]) -> str:
    if lag["stalled_ms"]:
        return f"none for {duration(lag['stalled_ms'])}; check the peers with `kvgossip members`"
    if not lag["bytes_per_s"]:
        return "waiting for data"
    rate, remaining_ms = lag["entries_per_s"], lag["remaining_ms"]
    speed = f"{rate:,.{0 if rate >= 10 else 1}f} entries/s ({_size(lag['bytes_per_s'])}/s)"
    if remaining_ms is None:
        return speed
    return (
        f"{speed}, almost done"
        if remaining_ms < _SOON_MS
        else f"{speed}, about {duration(remaining_ms)} left"
    )


def _size(count: int) -> str:
    for unit, size in _UNITS:
        if count >= size:
            return f"{count / size:.{1 if count < 10 * size else 0}f} {unit}"
    return f"{count} B"
