"""Computes a node's verdict (``model/health.py``). This is the only place that tests its conditions."""

from collections.abc import Iterator

from kvgossip.model.health import (
    ADDRESS_CONFLICT_REMEDY,
    DESCRIPTIONS,
    NO_MAJORITY_SYMPTOM,
    REACTIONS,
    ClockStep,
    Finding,
    HealthProblem,
    Reaction,
    Verdict,
)
from kvgossip.model.ids import format_id
from kvgossip.model.member import Member
from kvgossip.replica.membership.swim.address_conflicts import AddressConflict
from kvgossip.runtime.node import Node

STARTUP_PROBES = 10
"""How many probe intervals a node has to find its members, before it reports that a majority is missing."""
_ANNOUNCED = (HealthProblem.STARTING, HealthProblem.STOPPING, HealthProblem.LOOP_STALLED)
"""The problems for which the member record is the source."""
_STEERING = Reaction.DECLINES_SENTINEL | Reaction.MOVES_FOLLOWERS


def assess(node: Node) -> Verdict:
    """Return the node's verdict at this moment. It is cheap, but not meant for every request."""
    node.pauses.observe()
    return _read_verdict(node)


def unannounced_problems(node: Node) -> tuple[str, ...]:
    """Return the problems that are not gossiped. The replica calls this, so it must not change it."""
    return tuple(finding.problem.value for finding in _read_verdict(node).unannounced)


def _read_verdict(node: Node) -> Verdict:
    return Verdict.of((*_find_service_problems(node), *_find_disk_problems(node), *_find_peer_problems(node)))


def not_ready_reason(node: Node) -> str | None:
    """Why the node rejects all requests for data, phrased to follow "the node", or None."""
    if node.is_ready:
        return None
    if node.replica.bootstrap.is_unready:
        return _with_remedy(node, node.replica.why_incomplete)
    return DESCRIPTIONS[HealthProblem.NOT_SERVING]


def explain_incomplete(node: Node) -> str | None:
    """Return ``Node.why_incomplete``, with the remedy if waiting may not help."""
    return _with_remedy(node, node.why_incomplete)


def _with_remedy(node: Node, reason: str | None) -> str | None:
    if reason is None or (remedy := node.replica.bootstrap.remedy) is None:
        return reason
    return f"{reason} ({remedy})"


def _find_service_problems(node: Node) -> Iterator[Finding]:
    replica = node.replica
    if reason := not_ready_reason(node):
        yield Finding(HealthProblem.NOT_SERVING, reason)
    yield from (_finding(problem) for problem in _ANNOUNCED if problem in replica.health_problems)
    if node.accounts.refuses_clients:
        yield _finding(HealthProblem.ACCOUNTS_SUSPENDED, node.accounts.problem)
    if activities := node.failing_activities():
        detail = f"{DESCRIPTIONS[HealthProblem.ACTIVITY_FAILING]}: {', '.join(activities)}"
        yield Finding(HealthProblem.ACTIVITY_FAILING, detail)
    if correction_ms := replica.wall_clock.offsets.correction_ms:
        detail = f"has a wrong clock, and corrects it by {correction_ms:+} ms to match its peers"
        yield Finding(HealthProblem.CLOCK_WRONG, detail)


def _find_disk_problems(node: Node) -> Iterator[Finding]:
    replica = node.replica
    problem = replica.admission.health_problem
    if problem is not None:
        # All nodes hold the same data, so their disks may fill together. Clients must still read and delete.
        is_everywhere = replica.admission.stall is None and _are_all_disks_full(node)
        detail = f"cannot write to its disk: {replica.admission.read_only_reason}"
        yield Finding(problem, detail, _STEERING if is_everywhere else Reaction.WARNS)
    if (lost_file := node.file_problem) is not None:
        yield Finding(HealthProblem.DISK_FAILED, f"cannot write to its disk: {lost_file}")
    if problem is not HealthProblem.DISK_FULL and HealthProblem.DISK_FULL in replica.health_problems:
        # Only the periodic measurement has seen it, and no write has failed yet.
        yield Finding(HealthProblem.DISK_FULL, DESCRIPTIONS[HealthProblem.DISK_FULL], _STEERING)
    if node.slow_commits.is_disk_slow:
        detail = f"{DESCRIPTIONS[HealthProblem.DISK_SLOW]}: a commit took {node.slow_commits.latest_ms:,} ms"
        yield Finding(HealthProblem.DISK_SLOW, detail)


def _find_peer_problems(node: Node) -> Iterator[Finding]:
    replica, faults = node.replica, node.faults
    if replica.bootstrap.is_incomplete:
        waived = Reaction.DECLINES_SENTINEL if node.settings.serve_incomplete else Reaction.WARNS
        yield _finding(HealthProblem.DATA_INCOMPLETE, explain_incomplete(node))._replace(waived=waived)
    elif reason := explain_incomplete(node):
        yield Finding(HealthProblem.MAYBE_INCOMPLETE, reason)
    if not node.has_joined:
        yield _finding(HealthProblem.NOT_JOINED)
    if (cause := replica.catch_up.cause) is not None:
        keeps_clients = replica.catch_up.clock_step in (ClockStep.UNANSWERED, ClockStep.HARMLESS)
        yield Finding(cause, DESCRIPTIONS[cause], _STEERING if keeps_clients else Reaction.WARNS)
    elif (cause := replica.catch_up.overdue_cause) is not None:
        yield Finding(cause, DESCRIPTIONS[cause], waived=REACTIONS[cause])
    if replica.peers.cluster_check.is_merge_refused(node.now().monotonic_ms):
        yield _finding(HealthProblem.MERGE_REFUSED)
    if replica.peers.copied_directory.is_marked:
        yield _finding(HealthProblem.DIRECTORY_COPIED)
    if conflicts := replica.peers.membership.conflicts.lasting(node.now().monotonic_ms):
        yield Finding(HealthProblem.ADDRESS_CONFLICT, "; it also ".join(map(_describe_conflict, conflicts)))
    has_fault_rules = faults is not None and bool(faults.dropping_to or faults.dropping_from)
    if not replica.peers.membership.table.has_live_majority and not _is_starting(node):
        # The usual remedy would remove healthy members if the cause lies with this node.
        is_own_fault = has_fault_rules or bool(conflicts) or node.refused_because is not None
        yield _finding(HealthProblem.NO_MAJORITY, NO_MAJORITY_SYMPTOM if is_own_fault else None)
    if has_fault_rules:
        yield _finding(HealthProblem.FAULT_RULES)
    if replica.peers.membership.hears_no_peer(node.now().monotonic_ms):
        yield _finding(HealthProblem.ISOLATED)
    elif replica.is_isolated:
        # Every node starts like this, until its first peer responds.
        waived = Reaction.REPORTS_CUT_OFF if _is_starting(node) else Reaction.WARNS
        yield _finding(HealthProblem.ISOLATED)._replace(waived=waived)
    if replica.lag.read_stalls():
        yield _finding(HealthProblem.REPLICATION_STALLED)
    if node.missing_zones.is_detected:
        yield _finding(HealthProblem.ZONES_MISSING)


def _describe_conflict(conflict: AddressConflict) -> str:
    refused = _describe_process(conflict.refused, unknown="a process")
    holder = _describe_process(conflict.holder, unknown="another process")
    return (
        f"refuses {refused}, which is running and connects from {conflict.refused_ip}, because {holder}"
        f" also advertises {conflict.address}: {ADDRESS_CONFLICT_REMEDY}"
    )


def _describe_process(member: Member | None, *, unknown: str) -> str:
    if member is None:
        return unknown
    api = f", API {member.api}" if member.api else ""
    return f"{member.name} (replica {format_id(member.replica)}{api})"


def _is_starting(node: Node) -> bool:
    uptime_ms = node.now().monotonic_ms - node.created_ms
    is_early = uptime_ms < STARTUP_PROBES * node.settings.tuning.probe_interval_ms
    return is_early or node.replica.catch_up.cause is HealthProblem.CATCHING_UP


def _finding(problem: HealthProblem, detail: str | None = None) -> Finding:
    return Finding(problem, detail or DESCRIPTIONS[problem])


def _are_all_disks_full(node: Node) -> bool:
    alive = [status.member for status in node.replica.members(node.now()) if status.state == "alive"]
    return len(alive) > 1 and all(HealthProblem.DISK_FULL in member.health_problems for member in alive)
