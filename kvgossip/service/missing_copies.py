"""Explains to a client why a request has missed its ``copies`` goal, and what to do."""

from kvgossip.node.interface.status import ReadQuorumReport, WriteAckReport
from kvgossip.node.replication.write_acks import AckGoal
from kvgossip.runtime.node import Node

NAMES_MAX = 5
"""The most members to name. The text is sent in a response header, whose size proxies limit."""
SILENT_NAMES_MAX = 10
"""An error names at most this many of the nodes that did not respond."""
FORGET_REPLACED = "run `kvgossip forget NAME` if the running node of that name has replaced the absent one"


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
    running = {member.name for member in report.members if member.state == "alive"}
    if all(member.name in running for member in missing):
        return f"missing on {names}; {FORGET_REPLACED}"
    return (
        f"missing on {names}; start or reconnect each absent node, or run `kvgossip forget NAME` if it will"
        " never return"
    )


def describe_failed_catch_up(node: Node, report: ReadQuorumReport, goal: AckGoal, wait_ms: int) -> str:
    """Return why the node has not caught up within ``wait_ms``, and the remedy."""
    if report.is_behind:
        return (
            "enough nodes responded, but this node has not received all of their writes yet; retry, try"
            " another node, or wait longer"
        )
    if not report.member_count and goal.zone is not None:
        return f"this node knows no member in the zone {goal.zone!r}; check the name with `kvgossip members`"
    if not report.member_count:
        return "this node has not found its cluster yet, so it cannot count the members; try another node"
    if report.required_count > report.member_count:
        return (
            f"the request needs {report.required_count} nodes, but the cluster has only"
            f" {report.member_count}; ask for fewer"
        )
    requirement = f"{report.required_count} of {report.member_count} nodes must respond"
    if not wait_ms:
        return f"{requirement}, but max-wait left them no time; increase it, or omit it"
    statuses = node.replica.members(node.now())
    absent = {status.member.name for status in statuses if status.state != "alive"}
    running = {status.member.name for status in statuses if status.state == "alive"}
    silent = _describe_silent(report, absent=absent, running=running)
    return f"{requirement}, but only {report.response_count} did {silent}"


def _describe_silent(report: ReadQuorumReport, *, absent: set[str], running: set[str]) -> str:
    silent = sorted(report.silent, key=lambda name: name not in report.stopped)
    names = ", ".join(
        f"{name} (stopped)" if name in report.stopped else name for name in silent[:SILENT_NAMES_MAX]
    )
    if len(silent) > SILENT_NAMES_MAX:
        names += f" and {len(silent) - SILENT_NAMES_MAX} more"
    if absent.intersection(silent) and running.issuperset(silent):
        remedy = f"or {FORGET_REPLACED}"
    elif report.stopped or absent.intersection(silent):
        remedy = "start the missing nodes, or remove those that are gone for good with `kvgossip forget`"
    else:
        remedy = "or look for the cause with `kvgossip check`"
    return f"(no response from {names}); try another node, wait longer, {remedy}"
