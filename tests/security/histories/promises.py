"""The oracle and its checkers, which judge a node by what it has heard. They know nothing of lengths.

Each checker returns True if its promise holds. It judges a node, a command, or the whole cluster.
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from kvgossip.model.member import AccountMode
from tests.security.histories.node import View
from tests.security.histories.product import FILES, REPLICATE


class Change(NamedTuple):
    """What an operator did to an account, and the keys of the rows that resulted."""

    keys: frozenset[bytes]
    name: str
    past: frozenset[Change] = frozenset()
    """The changes to this account that causally precede this one."""
    granted: str = ""
    revoked: frozenset[str] = frozenset()
    """The tokens that must stop working."""
    grants_permission: bool = False
    revokes_permission: bool = False
    removes: bool = False
    cluster: int | None = None
    """Where it was made, unless it is a restored node's copy of its file."""

    @property
    def is_revocation(self) -> bool:
        return bool(self.revoked or self.revokes_permission)


class Member(NamedTuple):
    """A node as the real code presents it, and as the oracle knows it."""

    view: View
    home: int
    """The cluster in which it began."""
    heard: frozenset[Change] = frozenset()
    has_met: bool = False
    """True if a peer's Hello or a row has told it that the cluster replicates accounts."""
    is_current: bool = False
    """True if it has opted in, was confirmed, or has synced with a node for which this is true."""
    is_replaced: bool = False
    """True if it is new or restored."""
    has_restarted: bool = False
    """True if its connections are new, so that a Hello precedes any row."""
    is_merging: bool = False
    """True from its first step in a merge until it accepts the merged ledger."""
    has_assumed_new_cluster: bool = False
    """True if it started empty with a marked file, reached no seed, and has not joined the cluster yet."""


class Command(NamedTuple):
    """A revoking command that has ended. The first node took it, and the others are its members."""

    edit: str
    secret: str
    """The token that it creates, or that it revokes by ID."""
    exit_code: int
    is_connected: bool
    before: tuple[Member, ...]
    after: tuple[View, ...]
    restarted: tuple[View, ...]
    """Each node as it would be after a crash at that moment."""


class Cluster(NamedTuple):
    members: tuple[Member, ...]
    retired: frozenset[str]
    """The tokens whose revocation a whole cluster had stored, unless an operator has confirmed since."""
    heal: Callable[[], tuple[Member, ...]]
    """Returns the nodes after every merge has ended and all have synced, without an operator's help."""


# -- a node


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
    return not any(_is_replicated(member, name) for _, name, _ in member.view.accepted)


def a_new_name_in_the_file_always_works(member: Member) -> bool:
    """A token that the cluster knows under another name is not new."""
    known = {token for change in member.heard for token in (change.granted, *change.revoked)}
    return all(
        (token, name, True) in member.view.accepted
        for name, (token, _) in file_of(member).items()
        if token not in known and not _is_replicated(member, name)
    )


def a_credential_that_nobody_revoked_works(member: Member) -> bool:
    """This also holds for the file of a connected member while its cluster opts in."""
    if member.is_merging:
        return True
    known = {earlier for change in member.heard for earlier in (change, *change.past)}
    working = {token for token, _, _ in member.view.accepted}
    for grant in member.heard:
        is_from_file = file_of(member).get(grant.name, [None])[0] == grant.granted
        if not grant.granted or not (member.is_current or (is_from_file and not member.has_restarted)):
            continue
        if member.view.quarantined and grant.cluster != member.view.cluster:
            continue
        is_revoked = any(
            grant.granted in change.revoked
            or (change.removes and change.name == grant.name and change not in grant.past)
            for change in known
        )
        if not is_revoked and grant.granted not in working:
            return False
    return True


def a_revocation_is_stored_unless_commits_fail(member: Member) -> bool:
    stored = keys_of(member.view)
    revocations = (change for change in member.heard if change.is_revocation)
    return member.view.disk == "failing" or all(change.keys <= stored for change in revocations)


class NodesWithTheSameRowsAgree:
    """Compares the nodes of all histories, so every order of arrival meets every other."""

    __name__ = "nodes_with_the_same_rows_agree"

    def __init__(self) -> None:
        self._first: dict[frozenset, frozenset] = {}

    def __call__(self, member: Member) -> bool:
        if not member.is_current or member.is_merging or member.view.quarantined:
            return True
        replicated = frozenset(each for each in member.view.accepted if _has_heard(member, each[1], bool))
        # If concurrent files gave one token two names, it logs in under either.
        name_counts = Counter(token for token, _ in member.view.listed)
        replicated = frozenset(each[:1] if name_counts[each[0]] > 1 else each for each in replicated)
        return self._first.setdefault(member.view.known, replicated) == replicated


# -- a command


def exit_code_0_means_that_every_member_refuses(command: Command) -> bool:
    """This includes what the node had not seen, and holds after a crash or a confirmation of any member."""
    if command.exit_code != 0:
        return True
    views = (*command.after, *command.restarted)
    accepted = [each for view in views for each in view.accepted if each[1] == "app"]
    tokens = {each[0] for view in views for each in (*view.accepted, *view.listed) if each[1] == "app"}
    heard = {change for member in command.before for change in member.heard}
    is_missed = any(
        other.granted in tokens and rotation not in other.past
        for rotation in heard
        if rotation.revoked and rotation.granted in tokens
        for other in heard
        if other.granted != rotation.granted
    )
    return {
        "remove": not tokens,
        "rotate": tokens <= {command.secret},
        "drop-old": len(tokens) <= 1,
        "revoke": not any(has_permission for _, _, has_permission in accepted),
        "revoke-id": command.secret not in tokens,
        "wait": not is_missed and not any(tokens & change.revoked for change in heard),
    }[command.edit]


def a_removal_succeeds_in_a_connected_cluster(command: Command) -> bool:
    """Full disks are no excuse, and neither is an account that only another node has."""
    can_store = all(member.view.disk != "failing" for member in command.before)
    has_account = any(name == "app" for member in command.before for _, name, _ in member.view.accepted)
    is_possible = command.is_connected and can_store and has_account and command.before[0].is_current
    return command.exit_code == 0 or command.edit != "remove" or not is_possible


# -- the cluster


def a_retired_token_never_returns(cluster: Cluster) -> bool:
    """A node cannot tell an unmarked file's account from a new name, until it has a row about it."""
    return not any(
        token in cluster.retired and (name not in file_of(member) or _is_replicated(member, name))
        for member in cluster.members
        if not member.has_assumed_new_cluster
        for token, name, _ in member.view.accepted
    )


def a_cluster_with_a_survivor_is_never_locked_out(cluster: Cluster) -> bool:
    """A merging node cannot vouch for the ledger of a node that was restored.

    A quarantine must end, unless a node stays outside the cluster, and may have taken a revocation with it.
    """
    members = cluster.members
    if not any(member.is_merging or member.is_replaced or member.view.quarantined for member in members):
        return True
    needs_voucher = any(member.is_replaced and not member.is_current for member in members)
    survivors = [
        index
        for index, member in enumerate(members)
        if member.is_current and not (member.is_merging and needs_voucher)
    ]
    healed = [member.view for member in cluster.heal()] if survivors else []
    is_split = len({view.cluster for view in healed}) > 1
    return all(
        view.has_administrator
        and (not view.is_suspended or (is_split and view.quarantined and view.mode is AccountMode.CLUSTER))
        for index in survivors
        for view in healed
        if view.cluster == healed[index].cluster == members[index].view.cluster
    )


def make_checkers() -> dict[type, list]:
    """Return the checkers by the type of their argument."""
    return {
        Member: [
            a_revoked_credential_never_works,
            a_revoked_permission_returns_only_through_a_later_grant,
            a_node_that_has_met_the_cluster_is_never_open,
            a_restored_or_new_node_waits_for_a_survivor,
            a_new_name_in_the_file_always_works,
            a_credential_that_nobody_revoked_works,
            a_revocation_is_stored_unless_commits_fail,
            NodesWithTheSameRowsAgree(),
        ],
        Command: [exit_code_0_means_that_every_member_refuses, a_removal_succeeds_in_a_connected_cluster],
        Cluster: [a_retired_token_never_returns, a_cluster_with_a_survivor_is_never_locked_out],
    }


def keys_of(view: View) -> frozenset[bytes]:
    return frozenset(key for key, _ in view.rows)


def file_of(member: Member) -> dict[str, tuple[str, str]]:
    return FILES.get(member.view.file.removesuffix(REPLICATE), {})


def _is_replicated(member: Member, name: str) -> bool:
    """Return True if the node can know that ``name`` belongs to the ledger."""
    is_marked = member.view.file.endswith(REPLICATE) and name in file_of(member) and name != "rescue"
    return is_marked or _has_heard(member, name, bool)


def _has_heard(member: Member, name: str, matches) -> bool:
    return any(change.name == name and matches(change) for change in member.heard)
