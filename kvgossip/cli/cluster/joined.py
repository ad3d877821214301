"""What a node says of its seeds, for every command that shows it."""

from typing import Any, TypeAlias

from kvgossip.errors import by_reason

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
