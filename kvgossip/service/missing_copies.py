"""Explains to a client which members lack a write that missed its ``copies`` goal, and what to do."""

from kvgossip.node.interface.status import WriteAckReport

NAMES_MAX = 5
"""The most members to name. The text is sent in a response header, whose size proxies limit."""


def describe_missing(report: WriteAckReport) -> str:
    """Return why the goal was missed, with absent members first, and the remedy."""
    missing = sorted(report.missing, key=lambda member: member.state == "alive")
    if not report.members:
        return "the node stopped during the wait; try another one"
    if not missing:
        return (
            "the cluster or zone has too few members, or this node has not found its cluster yet; see"
            " `kvgossip members`"
        )
    names = ", ".join(
        f"{member.name} ({'stopped' if member.is_stopped else member.state})"
        for member in missing[:NAMES_MAX]
    )
    if len(missing) > NAMES_MAX:
        names += f" and {len(missing) - NAMES_MAX:,} more"
    if missing[0].state == "alive":
        return f"missing on {names}; allow more time, or look for the cause with `kvgossip check`"
    return (
        f"missing on {names}; start or reconnect each absent node, or run `kvgossip forget NAME` if it will"
        " never return"
    )
