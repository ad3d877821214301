"""The warning for commands that copy data from a node that may be cut off from the rest of its cluster."""

from contextlib import closing, suppress
from typing import Any

from kvgossip.client.errors import RequestError
from kvgossip.errors import UNREACHED_SEEDS_WARNING, group_by_reason
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import print_note
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.nodes import Nodes


def warn_about_unreached_seeds(nodes: Nodes) -> bool:
    """Warn on stderr and return True if the node that served the command has seeds that it never reached.

    Such a node may be missing the data of the members behind those seeds. ``/readyz`` tells any client that
    such seeds exist. Their addresses come from ``/v1/status``, which needs the ``observe`` permission;
    without that permission, the warning names no seed. A failed request does not fail the command.
    """
    warning = None
    with closing(Client(nodes)) as client, suppress(CommandError, RequestError):
        if UNREACHED_SEEDS_WARNING.encode() in client.probe_readiness().body:
            warning = UNREACHED_SEEDS_WARNING
            status = client.read_status()
            warning = unreached_seeds_warning(status) or explain_not_joined(status) or warning
    if warning:
        print_note(warning)
    return warning is not None


def explain_not_joined(status: dict[str, Any], *, lists_seeds: bool = True) -> str | None:
    """Explain why a node with seeds or known members has not joined. Return None if it has.

    Without ``lists_seeds``, the state of each seed is omitted because the caller has shown it already.
    """
    if status["has_joined"]:
        return None
    rejection_reason = status["refused_because"]
    if rejection_reason is not None:
        return f"not joined, so writes to this node are not replicated ({rejection_reason})"
    summary = "not joined through any seed, so writes to this node are not replicated"
    if not lists_seeds:
        return summary
    others = (
        (seed["seed"], f"{seed['state']} ({seed['reason']})" if seed["reason"] else seed["state"])
        for seed in status["seeds"]
        if seed["state"] != "itself"
    )
    return f"{summary}: {group_by_reason(others, separator=' ')}"


def unreached_seeds_warning(status: dict[str, Any]) -> str | None:
    """The warning for a node that has joined some peers, but may be cut off from the rest of its cluster."""
    seeds = status["unreached_seeds"]
    if not seeds or not status["has_joined"]:
        return None
    refusals = {seed["seed"]: seed["reason"] for seed in status["seeds"] if seed["state"] == "refused"}
    warnings = [
        f"seed {seed} responds, but is not joined: {refusals[seed]}" for seed in seeds if seed in refusals
    ]
    if silent := [seed for seed in seeds if seed not in refusals]:
        warnings.append(
            f"never reached {'seed' if len(silent) == 1 else 'seeds'} {', '.join(silent)} since this node"
            " started, so it may be missing members and their data; check the network path, or correct"
            " --seeds"
        )
    return "; ".join(warnings)
