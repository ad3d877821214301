"""The steps of a history. Each one drives the real nodes, and tells the oracle what has happened.

``sync 0>1`` delivers from node 0 to node 1. A command such as ``remove at 0`` reaches no other node, unless
it ends in one of the ``LINKS``.
"""

from collections.abc import Iterator
from itertools import permutations
from typing import NamedTuple

from kvgossip.model.member import AccountMode, SuspensionCause
from kvgossip.security.auth.password_hash import credential_id
from tests.security.accounts import token
from tests.security.histories.machine import Machine
from tests.security.histories.node import Link, Record, Response, View
from tests.security.histories.product import FILES, PERMISSION, REPLICATE
from tests.security.histories.promises import Change, Command, Member, file_of, keys_of

REVOCATIONS = ("rotate", "drop-old", "revoke-id", "revoke", "remove", "wait")
EDITS = ("add", "grant", "keep-old", *REVOCATIONS)
"""The commands for the account ``app``. After ``remove``, ``add`` creates it again."""
ONLINE = " online"
"""The suffix of a revocation that is tried with each of the ``LINKS``."""
LINKS = {
    " reaching all": ("now", "now"),
    " reaching all late": ("late", "late"),
    " reaching all by acks": ("acks", "acks"),
    " reaching one": ("now", ""),
}
FILE_EDITS = tuple(f"file {name}" for name in FILES)
PAIR_STEPS = ("hello", "row", "sync", "join", "foreign-row")
"""``row`` delivers one change within a side of a merge, and ``foreign-row`` to the other side."""
ASSUMED_CLUSTER, UNJOINED_CLUSTER = 9, 8
"""The identities of an empty node that has reached no seed, and of one that still waits for its seeds."""


class World(NamedTuple):
    members: tuple[Member, ...]
    backup: tuple[frozenset, frozenset[Change], int] | None = None
    token_count: int = 0
    retired: frozenset[str] = frozenset()
    winner: int | None = None
    """The cluster whose identity the others adopt, once a merge has begun."""

    def with_members(self, changed: dict[int, Member]) -> World:
        members = tuple(changed.get(index, member) for index, member in enumerate(self.members))
        retired = self.retired
        for member in changed.values():
            # During a merge, the cluster consists of both sides.
            views = [
                each.view
                for each in members
                if self.winner is not None or each.view.cluster == member.view.cluster
            ]
            for change in member.heard if not member.has_assumed_new_cluster else ():
                if not change.revoked <= retired and all(change.keys <= keys_of(view) for view in views):
                    retired |= change.revoked
        return self._replace(members=members, retired=retired)


Successor = tuple[str, World, Command | None]


def successors(machine: Machine, world: World, steps: tuple[str, ...]) -> Iterator[Successor]:
    for step in steps:
        if step in PAIR_STEPS:
            for source, target in permutations(range(3), 2):
                for after in _communicate(machine, world, step, source, target):
                    yield f"{step} {source}>{target}", after, None
            continue
        edit = step.removesuffix(ONLINE)
        for index in range(3):
            if edit in EDITS:
                for suffix, opens in (LINKS if step != edit else {"": ("", "")}).items():
                    if result := _run(machine, world, edit, index, opens):
                        yield f"{edit} at {index}{suffix}", *result
            elif after := _operate(machine, world, step, index):
                yield f"{step} at {index}", after, None


def take(machine: Machine, world: World, name: str) -> World:
    """Return the world after the step that a report calls ``name``."""
    return next(after for each, after, _ in successors(machine, world, (step_of(name),)) if each == name)


def step_of(name: str) -> str:
    step = name.partition(" at ")[0] if " at " in name else name.split()[0]
    return step + ONLINE * (" reaching " in name)


def heal(machine: Machine, world: World) -> tuple[Member, ...]:
    """Let the nodes join and sync until nothing changes."""
    seen = set()
    while world not in seen:
        seen.add(world)
        for index in range(3):
            world = _operate(machine, world, "give-up", index) or world
            world = _operate(machine, world, "ask", index) or world
        for source, target in permutations(range(3), 2):
            for step in ("sync",) if world.winner is None else ("join", "sync"):
                world = next(_communicate(machine, world, step, source, target), world)
    return world.members


# -- between nodes


def _communicate(machine: Machine, world: World, step: str, sender: int, receiver: int) -> Iterator[World]:
    source, target = world.members[sender], world.members[receiver]
    if step == "join":
        winner = source.view.cluster
        if winner != target.view.cluster and world.winner in (None, winner) and _may_win(source, target):
            source, target = _join(machine, source, target)
            yield world._replace(winner=winner).with_members({sender: source, receiver: target})
        return
    if not source.view.mode.is_replicated or source.view.cluster != target.view.cluster:
        return
    if step.endswith("row") and (source.home == target.home) != (step == "row"):
        return
    was_waiting = target.view.mode.is_replicated
    is_complete, is_foreign = source.view.phase == "complete", source.home != target.home
    record = Record(source.view.mode, 0, is_complete, is_foreign)
    if source.view.mode is AccountMode.SUSPENDED:  # only then does the digest carry a meaning
        record = record._replace(digest=source.view.digest)
    target = _greet(machine, source, target, is_forced=step == "hello")
    if step == "hello":
        results = [_update(target, machine.apply(target.view, "see", record, None), source)]
    elif step == "sync" and target.view.disk == "failing":
        sent = keys_of(source.view) if source.view.accepted != target.view.accepted else frozenset()
        results = [_update(target, machine.apply(target.view, "compare", source.view), source, sent)]
    elif step == "sync":
        view = machine.apply(target.view, "see", record, source.view.rows)
        if not target.is_current and not was_waiting:
            # The first sync made the node wait. It needs another that starts after that.
            view = machine.apply(view, "see", record, source.view.rows)
        if view.quarantined:
            view = machine.apply(view, "see", record, source.view.rows, source.view)
        is_vouched = source.is_current and not source.is_merging and source.view.rows <= view.rows
        target = target._replace(is_current=target.is_current or is_vouched)
        results = [_update(target, view, source, keys_of(source.view))]
    else:
        results, stored = [], keys_of(source.view)
        missing = {change.keys for change in source.heard if change.keys <= stored}
        for keys in sorted((keys for keys in missing if not keys <= keys_of(target.view)), key=sorted):
            rows = frozenset(row for row in source.view.rows if row[0] in keys)
            delivery = ("receive_from", record, rows) if is_foreign else ("receive", rows)
            results.append(_update(target, machine.apply(target.view, *delivery), source, keys))
    for member in results:
        yield world.with_members({receiver: member})


def _greet(machine: Machine, source: Member, target: Member, *, is_forced: bool) -> Member:
    """Deliver a Hello, unless the connection is older than the opt-in."""
    if not source.view.mode.is_replicated:
        return target
    if is_forced or source.has_restarted or target.has_restarted:
        return target._replace(view=machine.apply(target.view, "greet"), has_restarted=True, has_met=True)
    return target


def _may_win(winner: Member, loser: Member) -> bool:
    """Apply the rules of ``ClusterCheck`` that do not depend on the age and the size of the clusters."""
    is_barred = loser.view.mode.is_replicated and loser.view.cause is SuspensionCause.BACKUP
    is_outsider = winner.view.mode.is_replicated and winner.home != loser.home
    has_data = winner.view.phase != "seeking" and not winner.has_assumed_new_cluster
    return has_data and not (is_barred and is_outsider)


def _join(machine: Machine, winner: Member, loser: Member) -> tuple[Member, Member]:
    """Both sides receive a Hello before one of them adopts the identity of the other."""
    winner = _greet(machine, loser, winner, is_forced=True)
    loser = _greet(machine, winner, loser, is_forced=True)
    if loser.has_assumed_new_cluster and not any(change.past for change in loser.heard):
        loser = loser._replace(has_assumed_new_cluster=False, is_current=False, is_replaced=True)
    view = machine.apply(loser.view, "adopt", winner.view.cluster)
    return winner, _update(loser._replace(is_merging=True, has_restarted=True), view, winner)


def _update(member: Member, view: View, source: Member, sent: frozenset[bytes] = frozenset()) -> Member:
    """Return ``member`` with ``view``, and with what it has heard from ``source``.

    The oracle insists that a revocation among the ``sent`` rows is enforced whatever the state of the disk.
    """
    heard = member.heard | {
        change
        for change in source.heard - member.heard
        if change.keys <= view.known or (change.is_revocation and change.keys <= sent)
    }
    if view.rows is not member.view.rows:
        explained = {key for change in heard for key in change.keys}
        if keys := frozenset(
            key for key, data in view.rows if key not in explained and b'"admin"' not in data
        ):
            name, (secret, _) = next(iter(file_of(member._replace(view=view)).items()))
            cluster = view.cluster if view.mode is AccountMode.CLUSTER else None  # it has copied its file
            heard |= {Change(keys, name, granted=secret, grants_permission=True, cluster=cluster)}
            member = member._replace(
                is_current=member.is_current or not (member.has_met or member.is_replaced)
            )
    is_merging = (
        view.is_suspended
        and view.mode is not AccountMode.CLUSTER
        and (member.is_merging or (source.is_merging and source.home != member.home))
    )
    has_met = member.has_met or bool(view.known)
    return member._replace(view=view, heard=heard, has_met=has_met, is_merging=is_merging)


# -- on a host


def _operate(machine: Machine, world: World, step: str, index: int) -> World | None:
    """Return the world after an event on a node's host, or None if the event does not apply."""
    member, (action, _, argument) = world.members[index], step.partition(" ")
    view = member.view
    if action == "backup" and member.heard:
        return world._replace(backup=(view.rows, _stored_changes(member), view.cluster))
    if action == "restart":
        member = member._replace(heard=_stored_changes(member), has_restarted=True)
        view = machine.apply(view, "restart")
    elif action == "give-up" and view.phase == "restoring":
        view = machine.apply(view, "give_up")
    elif action == "ask" and view.quarantined:
        others = world.members[:index] + world.members[index + 1 :]
        peers = [each for each in others if each.view.cluster == view.cluster]
        view = machine.apply(view, "ask_members", tuple(each.view for each in peers))
        everything = member._replace(heard=member.heard.union(*(each.heard for each in peers)))
        return world.with_members({index: _update(member, view, everything)})
    elif action == "disk" and view.disk != argument:
        view = machine.apply(view, "set_disk", argument)
    elif action in ("new", "restore") and (argument or action == "new" or world.backup):
        # With a file as its argument, a restore uses a backup from before the opt-in.
        rows, heard, cluster = world.backup if step == "restore" else (frozenset(), frozenset(), view.cluster)
        if member.home not in (cluster, ASSUMED_CLUSTER):
            return None
        if cluster == ASSUMED_CLUSTER:  # that identity is lost with the node
            cluster = 0 if action == "restore" else UNJOINED_CLUSTER
        view = machine.apply(None, "start", view.file if rows else argument, cluster, action, rows)
        member = Member(view, cluster, heard, is_replaced=True, has_restarted=True)
    elif action == "alone" and world.winner is None:
        view = machine.apply(None, "start", argument, ASSUMED_CLUSTER)
        member = Member(view._replace(rows=frozenset()), ASSUMED_CLUSTER, has_assumed_new_cluster=True)
    elif action == "confirm" and machine.call(view, "confirm")[1]:
        view, member = machine.apply(view, "confirm"), member._replace(is_current=True)
        world = world._replace(retired=frozenset())
    elif action == "file" and view.file:
        view = machine.apply(view, "edit_file", argument)
    elif action == "opt-in" and view.file and not view.file.endswith(REPLICATE):
        # The node sees no member, so nothing blocks it, and even different files can opt in concurrently.
        view = machine.apply(view, "edit_file", view.file + REPLICATE)
    else:
        return None
    return world.with_members({index: _update(member, view, member)})


def _stored_changes(member: Member) -> frozenset[Change]:
    stored = keys_of(member.view)
    return frozenset(change for change in member.heard if change.keys <= stored)


# -- commands


def _run(
    machine: Machine, world: World, edit: str, index: int, opens: tuple[str, str]
) -> tuple[World, Command | None] | None:
    """Return the world after a command for ``app``, and the command if it revokes something."""
    member = world.members[index]
    if not member.view.rows:
        return None
    secret = f"new{world.token_count}" if edit in ("add", "rotate", "keep-old") else ""
    if edit == "revoke-id" and not (secret := min(_listed_tokens(member.view), default="")):
        return None
    others = [other for other in range(3) if other != index]
    peers = {}
    links = []
    for other, when in zip(others, opens, strict=True):
        peer = world.members[other]
        if peer.view.cluster == member.view.cluster:
            if when == "acks" and peer.view.known != keys_of(peer.view):
                return None  # acknowledgments and anti-entropy cover only stored changes
            if when:
                peer = peers[other] = _greet(machine, member, peer, is_forced=False)
            links.append(Link(peer.view if when else None, when))
    view, response = machine.call(member.view, "command", _fields(edit, secret), tuple(links))
    # The node passes on what it has learned from one member to the other.
    everything = member._replace(heard=member.heard.union(*(peer.heard for peer in peers.values())))
    if response.key is not None and (edit in REVOCATIONS or response.key in view.known):
        change = _describe(edit, secret, response, everything)
        everything = everything._replace(heard=everything.heard | {change})
        if change.is_revocation or response.key in view.known:
            member = member._replace(heard=member.heard | {change})
        world = world._replace(token_count=world.token_count + bool(change.granted))
    reached = [each for each in response.peers if each is not None]
    changed = {index: _update(member, view, everything)}
    for (other, peer), after in zip(peers.items(), reached, strict=True):
        changed[other] = _update(peer, after, everything)
    after, command = world.with_members(changed), None
    if edit in REVOCATIONS and (peers or response.exit_code == 0):
        indexes = [each for each in (index, *others) if world.members[each].view.cluster == view.cluster]
        views = tuple(after.members[each].view for each in indexes)
        command = Command(
            edit,
            secret,
            response.exit_code,
            is_connected=all(link.opens == "now" for link in links),
            before=tuple(world.members[each] for each in indexes),
            after=views,
            restarted=tuple(machine.apply(each, "restart") for each in views if response.exit_code == 0),
        )
    return after, command


def _listed_tokens(view: View) -> frozenset[str]:
    return frozenset(each for each, name in view.listed if name == "app")


def _fields(edit: str, secret: str) -> tuple:
    granted = (token(secret),) if secret else ()
    fields = {
        "add": {"granted": (*granted, PERMISSION), "may_create": True},
        "grant": {"granted": (PERMISSION,)},
        "rotate": {"granted": granted},
        "keep-old": {"granted": granted, "keeps_old": True},
        "drop-old": {"drops_old": "token"},
        "revoke": {"revoked": (PERMISSION,)},
        "revoke-id": {"revoked_ids": (credential_id(token(secret).split()[1]),)},
        "remove": {"removes": True, "may_be_elsewhere": True},
        "wait": {"waits": True},
    }[edit]
    return (("name", "app"), *fields.items())


def _describe(edit: str, secret: str, response: Response, everything: Member) -> Change:
    """Return what the operator meant, given what the node knew when it planned the change."""
    view = response.planned_in
    heard = [change for change in everything.heard if change.name == "app" and change.keys <= view.known]
    tokens = _listed_tokens(view)
    if not heard:  # a local account
        tokens = frozenset(each for each, name, _ in view.accepted if name == "app")
    revoked = tokens if edit in ("rotate", "remove") else frozenset()
    if edit == "drop-old":
        revoked = tokens & {old.granted for new in heard if new.granted in tokens for old in new.past}
    elif edit == "revoke-id":
        revoked = frozenset([secret])
    return Change(
        frozenset([response.key]),
        "app",
        frozenset(earlier for change in heard for earlier in (change, *change.past)),
        secret if edit in ("add", "rotate", "keep-old") else "",
        revoked,
        grants_permission=edit in ("add", "grant"),
        revokes_permission=edit in ("revoke", "remove"),
        removes=edit == "remove",
        cluster=view.cluster,
    )
