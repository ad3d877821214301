"""The replicated accounts: a CRDT in which a revocation wins, without any clock.

The *ledger* is a grow-only set of immutable *changes*, each of which concerns one account. An account
consists of *lines*, as in the accounts file: one for each credential and each permission.

Accounts and lines both form causal-length sets (Yu, Rostad: A low-cost set CRDT based on causal lengths,
2020). The *length* of an element counts how often it was added or removed, so it is odd while the element
exists, and the greatest length wins. A grant that has not seen a removal therefore loses to it. Only the
lines that were written at the account's greatest length count, so a removal also cancels concurrent grants,
and an account that is created again starts empty.

A revoked credential never returns under any name, because files may give it to several. A removal lists the
credentials that it revokes, as it may overtake their grants.

Credentials are only partially ordered, by what the node that created one had seen. Dropping the old ones
requires a single latest one. Times are shown to the operator, and never decide anything.

A name in a node's file is *local* if the ledger does not know it. It then works at that node, whatever the
ledger contains, so an operator with access to a host can always get in. Accounts from files have the length
1, so nodes that copy the same file into the ledger agree, and a late copy revives nothing.
"""

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from shlex import quote
from typing import NamedTuple

import msgspec

from kvgossip.errors import LocalError
from kvgossip.model.permissions import Action, Permission, Permissions
from kvgossip.security.auth.accounts_file import (
    ACCOUNTS_MAX,
    PASSWORD,
    PASSWORDS_MAX,
    TOKEN,
    TOKENS_MAX,
    AccountDefinition,
    CredentialInfo,
)
from kvgossip.security.auth.password_hash import credential_id

Accounts = Mapping[str, AccountDefinition]
_CREDENTIALS_MAX = {PASSWORD: PASSWORDS_MAX, TOKEN: TOKENS_MAX}
_ACTIONS = frozenset(Action)


class AccountChange(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored form of a change, as JSON. ``lines`` has the new length of each line that it affects.

    Every release ignores unknown fields, so only ``length`` and ``lines`` may affect the merged accounts.
    """

    name: str
    length: int
    lines: dict[str, int]
    serial: int = 0
    """Greater than that of every change to this account that its node knew."""
    author: str = ""
    """The account that made the change, or empty if it was copied from a file."""
    node: str = ""
    seen_ids: tuple[str, ...] | None = None
    """If it grants a credential, the others that its node knew and left valid. Release 0.6.0 omits this."""
    cluster: bytes = b""
    """The ID of the cluster in which it was made (see ``Quarantine``). Release 0.6.0 omits this."""
    time_ms: int = 0
    """Not stored, but taken from the timestamp of the row. It is 0 until there is a row."""

    @property
    def is_revocation(self) -> bool:
        return not all(map(_exists, (self.length, *self.lines.values())))

    @property
    def is_grant(self) -> bool:
        return any(map(_exists, self.lines.values()))

    def describe(self) -> str:
        """Summarize the change without its hashes."""
        if not _exists(self.length):
            return "removed"
        return ", ".join(
            f"{'granted' if _exists(length) else 'revoked'} {_credential_type(line) or line}"
            for line, length in self.lines.items()
        )


class Edit(NamedTuple):
    """What an operator asks for. ``granted`` and ``revoked`` are lines."""

    name: str
    granted: Sequence[str] = ()
    revoked: Sequence[str] = ()
    keeps_old: bool = False
    """Whether a new credential leaves the others of its type valid."""
    drops_old: str = ""
    """The type of credential of which only the latest stays valid."""
    may_create: bool = False
    removes: bool = False
    may_be_elsewhere: bool = False
    """Whether another node may have the account, so that it is removed even if this node does not know it."""
    revoked_ids: Sequence[str] = ()
    """The IDs of credentials to revoke."""
    waits: bool = False
    """Whether to change nothing, and only wait for the account's earlier revocations."""

    @property
    def is_revocation(self) -> bool:
        replaces = not self.may_create and not self.keeps_old and any(map(_credential_type, self.granted))
        return any((self.removes, self.revoked, self.revoked_ids, self.drops_old, self.waits, replaces))


class EditError(LocalError):
    """An edit contradicts the current accounts. State is unchanged."""


class NotFoundError(EditError):
    """The account does not exist, or never had the permission or credential to revoke."""


class Trust(Enum):
    """Which accounts a node accepts besides its local ones."""

    LEDGER = auto()
    FILE = auto()
    """Those of its file, less the known revocations. A member thus keeps serving during the opt-in."""
    NONE = auto()
    """None, because both the ledger and the file may predate a revocation."""


@dataclass(slots=True)
class _AccountState:
    length: int = 0
    lines: dict[str, int] = field(default_factory=dict)
    granted_at: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The serial number of the first change that granted each line, and the line's position in it."""
    serial: int = 0
    changes: dict[object, AccountChange] = field(default_factory=dict)
    """All changes, also those of earlier lengths. The keys only eliminate duplicates."""

    def live_lines(self) -> list[str]:
        """Return the lines that exist, oldest first."""
        live = (line for line, length in self.lines.items() if _exists(length))
        return sorted(live, key=lambda line: (self.granted_at[line], line))

    def grants(self) -> dict[str, AccountChange]:
        """Return the change that first granted each valid credential, oldest first."""
        first: dict[str, AccountChange] = {}
        for change in sorted(self.changes.values(), key=lambda each: (each.serial, each.time_ms, each.node)):
            if change.length == self.length:
                for line in change.lines:
                    first.setdefault(line, change)
        return {line: first[line] for line in self.live_lines() if _credential_type(line)}

    def latest(self, lines: Sequence[str]) -> list[str]:
        """Return the credentials that no other one is known to follow. ``lines`` is sorted oldest first."""
        grants = self.grants()
        return [
            line
            for index, line in enumerate(lines)
            if not any(self.follows(later, line, grants) for later in lines[index + 1 :])
        ]

    def follows(self, later: str, line: str, grants: Mapping[str, AccountChange]) -> bool:
        """Return True if the credential ``later`` was created with knowledge of ``line``."""
        first, second = grants[line], grants[later]
        if second.seen_ids is not None:
            return _id_of(line) in second.seen_ids
        changes = self.changes.values()
        if first.serial == second.serial:  # a file lists its credentials oldest first
            files = [list(each.lines) for each in changes if each.serial == 0 and later in each.lines]
            return bool(files) and all(line in file[: file.index(later)] for file in files)
        # A change follows the earlier ones of its node, unless a restore made the node reuse a serial number.
        own = [each.serial for each in changes if each.node == first.node]
        node = first.node if len(own) == len(set(own)) else None
        # It also follows at least one change with each lower serial number.
        between = [each for each in changes if first.serial <= each.serial < second.serial]
        unaware = {each.serial for each in between if line not in each.lines and each.node != node}
        return second.node == node or any(each.serial not in unaware for each in between)


class Ledger:
    def __init__(self) -> None:
        self.accounts: dict[str, AccountDefinition] = {}
        """The accounts that exist."""
        self._states: dict[str, _AccountState] = {}
        self._owners: dict[str, tuple[str, ...]] = {}
        """The accounts whose changes have named each credential line, whether or not it is valid."""
        self._revoked: set[str] = set()

    def __contains__(self, name: str) -> bool:
        return name in self._states

    def __bool__(self) -> bool:
        return bool(self._states)

    @property
    def is_edited(self) -> bool:
        """False if it holds nothing but copies of files."""
        return any(state.serial or state.length > 1 for state in self._states.values())

    def credentials(self, name: str) -> list[CredentialInfo]:
        """Describe the valid credentials of one of ``accounts``."""
        return [
            CredentialInfo(_id_of(line), _credential_type(line), change.time_ms or None, change.node)
            for line, change in self._states[name].grants().items()
        ]

    def missed_by_rotation(self, name: str) -> set[str]:
        """Return the types of which one of ``accounts`` has a credential that a rotation did not see."""
        state = self._states[name]
        grants = state.grants()
        return {
            kind
            for new, change in grants.items()
            for old in change.lines
            if (kind := _credential_type(old)) == _credential_type(new) and not _exists(change.lines[old])
            for other in grants
            if _credential_type(other) == kind and other != new
            if _id_of(other) not in (change.seen_ids or ()) and not state.follows(other, new, grants)
        }

    def merge(self, changes: Iterable[AccountChange]) -> None:
        """Add changes, in any order and any number of times."""
        for name in {name for change in changes for name in self._merge_one(change)}:
            self.accounts.pop(name, None)
            if _exists(self._states[name].length):
                with suppress(LocalError, UnicodeError):  # a malformed line locks only its own account
                    self.accounts[name] = _define(name, self._states[name].live_lines())

    def granted_only_by(self, changes: Collection[AccountChange]) -> dict[str, set[str]]:
        """Return, for the account of each of ``changes``, the valid lines that no other change grants."""
        excluded = {(change.name, _identity(change)) for change in changes}
        found = {}
        for name in {change.name for change in changes}:
            state = self._states[name]
            found[name] = set(state.live_lines()).difference(
                line
                for identity, change in state.changes.items()
                if change.length == state.length and (name, identity) not in excluded
                for line, length in change.lines.items()
                if length == state.lines[line]
            )
        return found

    def resolve(
        self, file: Accounts, trust: Trust, quarantined: Collection[AccountChange] = ()
    ) -> dict[str, AccountDefinition]:
        """Return the accounts that a node with this ``file`` accepts."""
        active = dict(self.accounts) if trust is Trust.LEDGER else {}
        for name, lines in self.granted_only_by(quarantined).items():
            if name in active:
                active[name] = _without(active[name], lines)
                if not active[name].credential_hashes:
                    del active[name]
        for name, account in file.items():
            state = self._states.get(name)
            if state is None:
                # Renaming an account in the file must not revive its credentials.
                active[name] = _without(account, self._owners)
            elif trust is Trust.FILE and state.length == 1:
                revoked = {line for line, length in state.lines.items() if not _exists(length)}
                active[name] = _without(_without(account, self._revoked), revoked)
        return active

    def plan(self, edit: Edit, file: Accounts) -> AccountChange | None:
        """Return the change for ``edit``, or None if it was already made. Raises ``EditError``."""
        name, state = edit.name, self._states.get(edit.name, _AccountState())
        is_local = name in file and name not in self._states
        if edit.removes and is_local:
            change = AccountChange(
                name, 2, _revoke_credentials(_lines_of(_without(file[name], self._owners)))
            )
        elif is_local:
            raise EditError(f"{name} exists only in this node's accounts file: edit it there, or remove it")
        elif edit.removes and edit.may_be_elsewhere and name not in self._states:
            change = AccountChange(name, 2, {})
        elif edit.removes and _exists(state.length):
            change = AccountChange(
                name, state.length + 1, _revoke_credentials(state.live_lines()), state.serial + 1
            )
        elif _exists(state.length):
            lines = _plan_lines(edit, state)
            if not lines:
                return None
            change = AccountChange(
                name, state.length, lines, state.serial + 1, seen_ids=_seen_ids(lines, state)
            )
        elif name in self._states and (edit.removes or edit.waits or edit.revoked_ids) and not edit.granted:
            _find_credentials(edit, state)
            return None  # the account was removed, and its credentials with it
        elif edit.may_create:
            if not any(map(_credential_type, edit.granted)):
                raise NotFoundError(f"there is no account {name}, and a new one needs a token or a password")
            if len(self.accounts) >= ACCOUNTS_MAX:
                raise EditError(f"there are {ACCOUNTS_MAX:,} accounts, the limit: remove unused ones")
            lines = dict.fromkeys(edit.granted, 1)
            change = AccountChange(name, state.length + 1, lines, state.serial + 1, seen_ids=())
        else:
            raise NotFoundError(f"this node knows no account {name}")
        self._check_administrator_remains(change, file)
        return change

    def _merge_one(self, change: AccountChange) -> list[str]:
        """Return the names of the accounts that the change affects."""
        state = self._states.setdefault(change.name, _AccountState())
        state.serial = max(state.serial, change.serial)
        state.changes[_identity(change)] = change
        if change.length > state.length:
            state.length, state.lines, state.granted_at = change.length, {}, {}
        if change.length == state.length:
            for position, (line, length) in enumerate(change.lines.items()):
                state.lines[line] = max(state.lines.get(line, 0), length)
                order = (change.serial, position)
                state.granted_at[line] = min(state.granted_at.get(line, order), order)
        affected = [change.name]
        for line in filter(_credential_type, change.lines):
            if change.name not in (owners := self._owners.get(line, ())):
                owners = self._owners[line] = (*owners, change.name)
            if not _exists(change.lines[line]):
                self._revoked.add(line)
            if line in self._revoked:
                for owner in owners:
                    self._states[owner].lines[line] = 2
                affected += owners
        return affected

    def _check_administrator_remains(self, change: AccountChange, file: Accounts) -> None:
        credentials = set(filter(_credential_type, change.lines))
        affected = {change.name, *(name for line in credentials for name in self._owners.get(line, ()))}
        if all(name in self.accounts and not is_administrator(self.accounts[name]) for name in affected):
            return  # the common case needs no pass over all accounts

        def remains(account: AccountDefinition) -> bool:
            if account.name != change.name:
                return is_administrator(_without(account, credentials))
            lengths = dict.fromkeys(_lines_of(account), 1) | change.lines
            after = _define(change.name, [line for line, length in lengths.items() if _exists(length)])
            return _exists(change.length) and is_administrator(after)

        administrators = list(filter(is_administrator, self.resolve(file, Trust.LEDGER).values()))
        if administrators and not any(map(remains, administrators)):
            raise EditError(
                f"{administrators[0].name} is the only account that can change accounts: first add another"
                " one with --write and --operate"
            )


def copy_of(account: AccountDefinition) -> AccountChange:
    """Return the change that copies an account of a file into the ledger."""
    return AccountChange(account.name, 1, dict.fromkeys(_lines_of(account), 1))


def is_administrator(account: AccountDefinition) -> bool:
    """Return True if the account can log in and change accounts, which amounts to every permission."""
    permissions = account.permissions
    may_change = permissions.may_operate and permissions.allows(Permission(Action.WRITE))
    return may_change and bool(account.credential_hashes)


def _plan_lines(edit: Edit, state: _AccountState) -> dict[str, int]:
    """Return the new lengths of the lines that ``edit`` changes in an existing account."""
    live = state.live_lines()
    revoked = list(edit.revoked)
    for line in revoked:
        if line not in state.lines:
            raise NotFoundError(f"{edit.name} does not have the permission {line!r}")
    revoked += _find_credentials(edit, state)
    for kind, count_max in _CREDENTIALS_MAX.items():
        old = [line for line in live if _credential_type(line) == kind]
        if edit.drops_old == kind:
            _check_one_is_latest(edit.name, kind, state.latest(old))
            revoked += old[:-1]
        elif kind not in map(_credential_type, edit.granted):
            continue
        elif edit.may_create:
            raise EditError(f"{edit.name} already exists: `kvgossip account {kind}` gives it a new {kind}")
        elif not edit.keeps_old:
            revoked += old
        elif len(old) >= count_max:
            raise EditError(f"{edit.name} already has {count_max} {kind}s: first use --drop-old")
    changed = [
        *(line for line in edit.granted if line not in live),
        *(line for line in revoked if line in live),
    ]
    return {line: state.lines.get(line, 0) + 1 for line in changed}


def _find_credentials(edit: Edit, state: _AccountState) -> list[str]:
    """Return the lines for ``revoked_ids``, whether or not they are still valid."""
    if not edit.revoked_ids:
        return []
    lines = (line for change in state.changes.values() for line in change.lines)
    by_id = {_id_of(line): line for line in lines if _credential_type(line)}
    for wanted in edit.revoked_ids:
        if wanted not in by_id:
            raise NotFoundError(f"this node knows no credential of {edit.name} with the ID {wanted}")
    return [by_id[wanted] for wanted in edit.revoked_ids]


def _check_one_is_latest(name: str, kind: str, latest: Sequence[str]) -> None:
    if len(latest) > 1:
        raise EditError(
            f"nothing was revoked, because the {kind}s {', '.join(map(_id_of, latest))} of {name} may have"
            " been created concurrently, so none is the latest: see their times and nodes with `kvgossip"
            " account list --cluster`, and revoke each unwanted one with `kvgossip account revoke"
            f" {quote(name)} ID --cluster`, or replace all with `kvgossip account {kind} {quote(name)}"
            " --cluster`"
        )


def _seen_ids(lines: Mapping[str, int], state: _AccountState) -> tuple[str, ...] | None:
    if not any(_credential_type(line) and _exists(length) for line, length in lines.items()):
        return None
    return tuple(_id_of(line) for line in state.live_lines() if _credential_type(line) and line not in lines)


def _identity(change: AccountChange) -> object:
    return change.serial, change.node, change.cluster, change.length, *change.lines.items()


def _id_of(line: str) -> str:
    return credential_id(line.partition(" ")[2])


def _revoke_credentials(lines: Iterable[str]) -> dict[str, int]:
    return dict.fromkeys(filter(_credential_type, lines), 2)


def _exists(length: int) -> bool:
    return length % 2 == 1


def _credential_type(line: str) -> str:
    """Return ``token`` or ``password``, or an empty string for a permission."""
    keyword = line.partition(" ")[0]
    return keyword if keyword in _CREDENTIALS_MAX else ""


def _lines_of(account: AccountDefinition) -> list[str]:
    return [
        *(f"{PASSWORD} {hashed}" for hashed in account.passwords),
        *(f"{TOKEN} {hashed}" for hashed in account.tokens),
        *map(str, account.permissions),
    ]


def _define(name: str, lines: Sequence[str]) -> AccountDefinition:
    """Build an account. A line that only a later release understands grants nothing."""
    words = [line.partition(" ") for line in lines]
    return AccountDefinition(
        name,
        tuple(rest for keyword, _, rest in words if keyword == PASSWORD),
        tuple(rest for keyword, _, rest in words if keyword == TOKEN),
        Permissions(Permission.parse(line) for line in lines if line.partition(" ")[0] in _ACTIONS),
    )


def _without(account: AccountDefinition, lines: Container[str]) -> AccountDefinition:
    if not lines or not any(line in lines for line in _lines_of(account)):
        return account
    return _define(account.name, [line for line in _lines_of(account) if line not in lines])
