"""Explains to a client which members lack a write that missed its ``copies`` goal, and what to do."""

from kvgossip.node.interface.status import WriteAckReport

NAMES_MAX = 5
"""The most members to name. The text is sent in a response header, whose size proxies limit."""


def describe_missing(report: WriteAckReport) -> str:
    """Return the missing members, absent ones first, and the remedy. Empty if none is missing."""
    missing = sorted(report.missing, key=lambda member: member.state == "alive")
    if not missing:
        return ""
    names = ", ".join(
        f"{member.name} ({'stopped' if member.is_stopped else member.state})"
        for member in missing[:NAMES_MAX]
    )
    if len(missing) > NAMES_MAX:
        names += f" and {len(missing) - NAMES_MAX:,} more"
    if missing[0].state == "alive":
        return f"{names}; allow more time, or look for the cause with `kvgossip check`"
    return (
        f"{names}; start or reconnect each absent node, or run `kvgossip forget NAME` if it will never return"
    )
