"""A breadth-first search of all histories of three nodes, up to a number of steps.

Nothing is delivered unless a step does it, so every partition and every order of delivery is among the
histories. States that differ only in the order of the nodes count as one.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import permutations
from typing import NamedTuple

from kvgossip.model.member import AccountMode
from tests.security.accounts import token
from tests.security.histories.machine import FILES, PERMISSION, REPLICATE, Machine
from tests.security.histories.promises import Change, Member, file_of

EDITS = ("add", "grant", "rotate", "keep-old", "drop-old", "revoke", "remove")
"""The changes to the account ``app``. After ``remove``, ``add`` creates it again."""
FILE_EDITS = tuple(f"file {name}" for name in FILES)
PAIR_STEPS = ("hello", "row", "sync")
ALL_STEPS = (
    *(*EDITS, *FILE_EDITS, *PAIR_STEPS, "opt-in", "restart", "backup", "restore", "confirm"),
    *("new", "new plain"),
)


class Scenario(NamedTuple):
    files: tuple[str, str, str]
    """The file of each node, or an empty string for none."""
    prefix: tuple[str, ...]
    """The steps that lead to the first state, named as in the report of a violation."""
    steps: tuple[str, ...]
    depth: int
    extended_depth: int


class World(NamedTuple):
    members: tuple[Member, ...]
    backup: tuple[frozenset, frozenset[Change]] | None = None
    token_count: int = 0

    def with_member(self, index: int, member: Member) -> "World":
        return self._replace(members=(*self.members[:index], member, *self.members[index + 1 :]))


class Outcome(NamedTuple):
    state_count: int
    step_count: int
    violation: str | None


def search(machine: Machine, scenario: Scenario, depth: int, checkers: list) -> Outcome:
    """Return the counts, and a shortest history that breaks a promise, if there is one."""
    views = [machine.apply(None, "start", file, frozenset(), AccountMode.UNKNOWN) for file in scenario.files]
    world = World(tuple(map(Member, views)))
    for name in scenario.prefix:
        world = dict(_successors(machine, world, ALL_STEPS))[name]
    frontier, seen, checked, step_count = [(world, scenario.prefix)], set(), set(), 0
    for _ in range(depth):
        frontier, current = [], frontier
        for world, history in current:
            for name, after in _successors(machine, world, scenario.steps):
                step_count += 1
                key = (frozenset(Counter(after.members).items()), after[1:])
                if key in seen:
                    continue
                seen.add(key)
                frontier.append((after, (*history, name)))
                for member in set(after.members) - checked:
                    checked.add(member)
                    for checker in checkers:
                        if not checker(member):
                            violation = f"{checker.__name__}: {', '.join((*history, name))}"
                            return Outcome(len(seen), step_count, violation)
    return Outcome(len(seen), step_count, None)


def _successors(machine: Machine, world: World, steps: tuple[str, ...]) -> Iterator[tuple[str, World]]:
    for step in steps:
        if step in PAIR_STEPS:
            for source, target in permutations(range(3), 2):
                for member in _communicate(machine, step, world.members[source], world.members[target]):
                    yield f"{step} {source}>{target}", world.with_member(target, member)
            continue
        for index, member in enumerate(world.members):
            after = world
            if step == "backup":
                after = world._replace(backup=(member.view.rows, member.heard)) if member.heard else None
            elif step in EDITS:
                secret = f"new{world.token_count}" if step in ("add", "rotate", "keep-old") else ""
                member = _edit(machine, step, member, secret)
                after = world._replace(token_count=world.token_count + bool(secret))
            else:
                member = _operate(machine, step, member, world)
            if after is not None and member is not None:
                yield f"{step} at {index}", after.with_member(index, member)


def _communicate(machine: Machine, step: str, source: Member, target: Member) -> Iterator[Member]:
    if not source.view.mode.is_replicated:
        return
    view = target.view
    if step == "hello" or source.has_restarted or target.has_restarted:
        view = machine.apply(view, "greet")
        target = target._replace(has_restarted=True)
    target = target._replace(has_met=True)
    if step == "hello":
        yield target._replace(view=machine.apply(view, "see", source.view.mode, None))
    elif step == "sync":
        view = machine.apply(view, "see", source.view.mode, source.view.rows)
        if not target.is_current and not target.view.mode.is_replicated:
            # The first sync made the node wait. It needs another that starts after that.
            view = machine.apply(view, "see", source.view.mode, source.view.rows)
        is_current = target.is_current or source.is_current
        yield target._replace(view=view, heard=target.heard | source.heard, is_current=is_current)
    else:
        for rows in sorted({change.rows for change in source.heard - target.heard}, key=sorted):
            heard = target.heard | {change for change in source.heard if change.rows == rows}
            yield target._replace(view=machine.apply(view, "receive", rows), heard=heard)


def _operate(machine: Machine, step: str, member: Member, world: World) -> Member | None:
    """Return the node after an operator's action on its host, or None if the action does not apply."""
    view, (action, _, file) = member.view, step.partition(" ")
    if action == "restart":
        stored_mode = view.mode if view.mode.is_replicated else AccountMode.UNKNOWN
        view = machine.apply(None, "start", view.file, view.rows, stored_mode)
        return member._replace(view=view, has_restarted=True)
    if action == "new" or (action == "restore" and world.backup):
        rows, heard = world.backup if action == "restore" else (frozenset(), frozenset())
        view = machine.apply(None, "start", view.file if rows else file, rows, AccountMode.UNKNOWN)
        return Member(view, heard, has_met=bool(rows), is_replaced=True, has_restarted=True)
    if action == "confirm" and view.rows:
        return member._replace(view=machine.apply(view, "confirm"), is_current=True)
    if action == "file" and view.file:
        return member._replace(view=machine.apply(view, "edit_file", file))
    if action == "opt-in" and view.file and not view.file.endswith(REPLICATE):
        # The node sees no member, so nothing blocks it, and even different files can opt in concurrently.
        after = machine.apply(view, "edit_file", view.file + REPLICATE)
        if member.has_met:
            return member._replace(view=after)
        name, (secret, _) = next(iter(file_of(member).items()))
        rows = frozenset(row for row in after.rows if b'"admin"' not in row[1])
        copy = Change(rows, name, granted=secret, grants_permission=True)
        return member._replace(view=after, heard=frozenset([copy]), has_met=True, is_current=True)
    return None


def _edit(machine: Machine, step: str, member: Member, secret: str) -> Member | None:
    """Return the node after a change to ``app``, or None if the change is refused or has no effect."""
    if not member.view.rows:
        return None
    granted = (token(secret),) if secret else ()
    fields = {
        "add": {"granted": (*granted, PERMISSION), "may_create": True},
        "grant": {"granted": (PERMISSION,)},
        "rotate": {"granted": granted},
        "keep-old": {"granted": granted, "keeps_old": True},
        "drop-old": {"drops_old": "token"},
        "revoke": {"revoked": (PERMISSION,)},
        "remove": {"removes": True},
    }[step]
    view = machine.apply(member.view, "edit", (("name", "app"), *fields.items()))
    if view.rows == member.view.rows:
        return None
    heard = [change for change in member.heard if change.name == "app"]
    tokens = frozenset(each for each, name in member.view.listed if name == "app")
    if not heard:  # a local account
        tokens = frozenset(each for each, name, _ in member.view.accepted if name == "app")
    revoked, doubtful = tokens if step in ("rotate", "remove") else frozenset(), frozenset()
    if step == "drop-old":
        revoked = tokens & {old.granted for new in heard if new.granted in tokens for old in new.past}
        doubtful = tokens if len(tokens - revoked) > 1 else frozenset()
    change = Change(
        view.rows - member.view.rows,
        "app",
        frozenset(earlier for change in heard for earlier in (change, *change.past)),
        secret,
        revoked,
        doubtful,
        grants_permission=step in ("add", "grant"),
        revokes_permission=step in ("revoke", "remove"),
        removes=step == "remove",
    )
    return member._replace(view=view, heard=member.heard | {change})
