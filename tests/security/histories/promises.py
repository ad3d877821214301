"""The oracle and its checkers, which judge a node by what it has heard. They know nothing of lengths.

Each checker returns True if its promise holds.
"""

from collections import Counter
from typing import NamedTuple

from tests.security.histories.machine import FILES, REPLICATE, View


class Change(NamedTuple):
    """What an operator did to an account, and the rows that resulted."""

    rows: frozenset
    name: str
    past: frozenset["Change"] = frozenset()
    """The changes to this account that causally precede this one."""
    granted: str = ""
    revoked: frozenset[str] = frozenset()
    """The tokens that must stop working."""
    doubtful: frozenset[str] = frozenset()
    """The tokens that may stop working: concurrent ones, of which dropping the old ones keeps any one."""
    grants_permission: bool = False
    revokes_permission: bool = False
    removes: bool = False


class Member(NamedTuple):
    """A node as the real code presents it, and as the oracle knows it."""

    view: View
    heard: frozenset[Change] = frozenset()
    has_met: bool = False
    """True if a peer's Hello or a row has told it that the cluster replicates accounts."""
    is_current: bool = False
    """True if it has opted in, was confirmed, or has synced with a node for which this is true."""
    is_replaced: bool = False
    """True if it is new or restored."""
    has_restarted: bool = False
    """True if its connections are new, so that a Hello precedes any row."""


def a_revoked_credential_never_works(member: Member) -> bool:
    for token, name, _ in member.view.accepted:
        if any(token in change.revoked for change in member.heard):
            return False
        if _has_heard(member, name, lambda change: change.removes):
            grants = [change for change in member.heard if change.granted == token and change.name == name]
            if not any(earlier.removes for grant in grants for earlier in grant.past):
                return False
    return True


def a_revoked_permission_returns_only_through_a_later_grant(member: Member) -> bool:
    def is_later_grant(change: Change) -> bool:
        return change.grants_permission and any(earlier.revokes_permission for earlier in change.past)

    return all(
        _has_heard(member, name, is_later_grant)
        for _, name, has_permission in member.view.accepted
        if has_permission and _has_heard(member, name, lambda change: change.revokes_permission)
    )


def a_node_that_has_met_the_cluster_is_never_open(member: Member) -> bool:
    return not (member.has_met and member.view.is_open)


def a_restored_or_new_node_waits_for_a_survivor(member: Member) -> bool:
    if member.is_current or not member.is_replaced:
        return True
    return not any(_has_heard(member, name, bool) for _, name, _ in member.view.accepted)


def a_new_name_in_the_file_always_works(member: Member) -> bool:
    """A token that the cluster knows under another name is not new."""
    known = {token for change in member.heard for token in (change.granted, *change.revoked)}
    return all(
        (token, name, True) in member.view.accepted
        for name, (token, _) in file_of(member).items()
        if token not in known and not _has_heard(member, name, bool)
    )


def a_credential_that_nobody_revoked_works(member: Member) -> bool:
    """This also holds for the file of a connected member while its cluster opts in."""
    known = {earlier for change in member.heard for earlier in (change, *change.past)}
    working = {token for token, _, _ in member.view.accepted}
    for grant in member.heard:
        is_from_file = file_of(member).get(grant.name, [None])[0] == grant.granted
        if not grant.granted or not (member.is_current or (is_from_file and not member.has_restarted)):
            continue
        is_revoked = any(
            grant.granted in change.revoked | change.doubtful
            or (change.removes and change.name == grant.name and change not in grant.past)
            for change in known
        )
        if not is_revoked and grant.granted not in working:
            return False
    return True


class NodesWithTheSameRowsAgree:
    """Compares the nodes of all histories, so every order of arrival meets every other."""

    __name__ = "nodes_with_the_same_rows_agree"

    def __init__(self) -> None:
        self._first: dict[frozenset, frozenset] = {}

    def __call__(self, member: Member) -> bool:
        if not member.is_current:
            return True
        replicated = frozenset(each for each in member.view.accepted if _has_heard(member, each[1], bool))
        # If concurrent files gave one token two names, it logs in under either.
        name_counts = Counter(token for token, _ in member.view.listed)
        replicated = frozenset(each[:1] if name_counts[each[0]] > 1 else each for each in replicated)
        return self._first.setdefault(member.view.rows, replicated) == replicated


def make_checkers() -> list:
    return [
        a_revoked_credential_never_works,
        a_revoked_permission_returns_only_through_a_later_grant,
        a_node_that_has_met_the_cluster_is_never_open,
        a_restored_or_new_node_waits_for_a_survivor,
        a_new_name_in_the_file_always_works,
        a_credential_that_nobody_revoked_works,
        NodesWithTheSameRowsAgree(),
    ]


def file_of(member: Member) -> dict[str, tuple[str, str]]:
    return FILES.get(member.view.file.removesuffix(REPLICATE), {})


def _has_heard(member: Member, name: str, matches) -> bool:
    return any(change.name == name and matches(change) for change in member.heard)
