"""Stores the ledger of replicated accounts (``security/auth/ledger.py``) as rows.

Each change is one row, which is never deleted. Its key is the hash of its value, the *body*, so any node may
write any change, and a second write of it is harmless. The rows borrow ``Kind.IDEMPOTENCY``, which older
releases replicate and no client can address. A node applies a row as its commit ends, before it acknowledges
that write to a peer, so an acknowledgment proves enforcement.

A change may also be *held*: it is in the ledger, and so is enforced, although it is not stored yet.
``ledger_sync.py`` exchanges such changes with peers, and keeps trying to store them.
"""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import NewType

import msgspec

from kvgossip.errors import KvGossipError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key
from kvgossip.model.ledger_row import ROW_PREFIX
from kvgossip.model.member import EPHEMERAL_TAG
from kvgossip.replica.history.history_rows import as_register
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.operations import Write
from kvgossip.runtime.clock import read_now
from kvgossip.security.auth.ledger import AccountChange, Ledger
from kvgossip.store.interface import RowChange
from kvgossip.wire.messages import LedgerAsk, LedgerTold

ChangeId = NewType("ChangeId", int)
"""The first 64 bits of the hash of a body."""
ALL_REVOCATIONS = ""
"""In place of an account's name, selects the revocations of all accounts."""
HELD_BYTES_MAX = 16 << 20
PAGE_BYTES = 64 << 10
"""A message takes no further change once it has this many bytes of them."""
_ROWS_END = Key(ROW_PREFIX + b"\xff")
_UNREADABLE = (KvGossipError, msgspec.DecodeError, UnicodeError)


@dataclass(slots=True)
class _Row:
    body: bytes
    dot: Dot | None = None
    """None while the change is only held."""


class LedgerRows:
    """Merges the changes that a node learns of into its ``ledger``, and knows which of them are stored."""

    def __init__(self, ledger: Ledger, node_name: str) -> None:
        self.is_damaged = False
        """True if a stored row is missing from the ledger, because it could not be read."""
        self.unstored: dict[ChangeId, bytes] = {}
        """The bodies of the held changes."""
        self.changes: dict[int, AccountChange] = {}
        """All changes by their IDs, in the order of their arrival."""
        self._ledger = ledger
        self._node_name = node_name
        self._rows: dict[ChangeId, _Row] = {}
        self._ids: dict[str, list[ChangeId]] = {}
        """The changes to each account, and ``ALL_REVOCATIONS``, in the order of their arrival."""
        self._revocations: set[ChangeId] = set()

    def body_for(self, change: AccountChange, author: str, cluster: bytes = b"") -> bytes:
        signed = msgspec.structs.replace(change, author=author, node=self._node_name, cluster=cluster)
        return msgspec.json.encode(signed)

    def write_for(self, change: AccountChange, author: str, cluster: bytes = b"") -> Write:
        return write_of(self.body_for(change, author, cluster))

    # -- inputs

    def load(self, replica: Replica) -> bool:
        """Merge all stored rows into the ledger. Return True if there are any."""
        rows: list[tuple[Key, bytes]] = []
        start, self.is_damaged = ROW_PREFIX, False
        try:
            while page := replica.rows.scan_bytes(start, _ROWS_END, rows_max=1_024, bytes_max=1 << 20):
                rows += page
                start = Key(page[-1][0] + b"\0")
        except KvGossipError:
            self.is_damaged = True
        self._merge_stored(rows)
        return bool(rows)

    def receive(self, changes: Sequence[RowChange]) -> list[AccountChange] | None:
        """Merge the ledger's rows of a commit. Return the new changes, or None if it has no such row."""
        rows = [(row.key, row.data) for row in changes if row.key.startswith(ROW_PREFIX) and row.data]
        return self._merge_stored(rows) if rows else None

    def hold(self, bodies: Iterable[bytes]) -> list[AccountChange]:
        """Merge changes that are not stored, and return the new ones.

        Malformed ones are ignored, and so are those beyond ``HELD_BYTES_MAX``.
        """
        changes, free_bytes = [], HELD_BYTES_MAX - sum(map(len, self.unstored.values()))
        for body in bodies:
            if id_of(body) not in self._rows and len(body) <= free_bytes:
                with suppress(*_UNREADABLE):
                    changes.append(_decode_change(body))
                    self._add(body, changes[-1])
                    self.unstored[id_of(body)] = body
                    free_bytes -= len(body)
        self._ledger.merge(changes)
        return changes

    # -- queries

    def __contains__(self, change_id: ChangeId) -> bool:
        return change_id in self._rows

    def ids(self, account: str) -> Sequence[ChangeId]:
        return self._ids.get(account, ())

    def revocation_ids(self, account: str) -> list[ChangeId]:
        return [each for each in self.ids(account) if each in self._revocations]

    def dot_of(self, change_id: ChangeId) -> Dot | None:
        """Return the write that stored a change here, or None if it is only held."""
        return self._rows[change_id].dot

    def ask(self, account: str, number: int, pushed: Iterable[ChangeId]) -> LedgerAsk:
        return LedgerAsk(number, account, tuple(self.ids(account)), self._page(pushed))

    def answer(self, ask: LedgerAsk) -> LedgerTold:
        """Compare the changes of ``ask.account``. Hold ``ask.changes`` first."""
        known = set(ask.ids)
        rows = (self._rows.get(ChangeId(each)) for each in ask.ids)
        unstored = (each for each, row in zip(ask.ids, rows, strict=True) if row is None or row.dot is None)
        changes = self._page(each for each in self.ids(ask.account) if each not in known)
        return LedgerTold(ask.number, tuple(unstored), changes, members=(), disk_problem="")

    # -- private

    def _page(self, ids: Iterable[ChangeId]) -> tuple[bytes, ...]:
        bodies, size_bytes = [], 0
        for change_id in ids:
            bodies.append(self._rows[change_id].body)
            size_bytes += len(bodies[-1])
            if size_bytes >= PAGE_BYTES:
                break
        return tuple(bodies)

    def _add(self, body: bytes, change: AccountChange) -> None:
        change_id = id_of(body)
        self._rows[change_id] = _Row(body)
        self.changes[change_id] = change
        self._ids.setdefault(change.name, []).append(change_id)
        if change.is_revocation:
            self._revocations.add(change_id)
            self._ids.setdefault(ALL_REVOCATIONS, []).append(change_id)

    def _merge_stored(self, rows: Iterable[tuple[Key, bytes]]) -> list[AccountChange]:
        changes, new_changes = [], []
        for key, data in rows:
            try:
                body, entry = _decode_row(key, data)
                change = msgspec.structs.replace(_decode_change(body), time_ms=timestamp_ms(entry.timestamp))
            except _UNREADABLE:
                self.is_damaged = True
                continue
            changes.append(change)  # a held change gets its time only now
            change_id = id_of(body)
            if change_id not in self._rows:
                self._add(body, change)
                new_changes.append(change)
            self._rows[change_id].dot = entry.dot
            self.unstored.pop(change_id, None)
        self._ledger.merge(changes)
        return new_changes


def id_of(body: bytes) -> ChangeId:
    return ChangeId(int.from_bytes(sha256(body).digest()[:8]))


def write_of(body: bytes) -> Write:
    return Write(Key(ROW_PREFIX + sha256(body).hexdigest()[:32].encode()), Value(body))


def find_revocations(rows: Collection[tuple[bytes, bytes | None]]) -> list[bytes]:
    """Return the bodies of the revocations among keys and encoded entries of any kind."""
    bodies = []
    for key, data in rows:
        if key.startswith(ROW_PREFIX) and data:
            with suppress(*_UNREADABLE):
                body, _ = _decode_row(Key(key), data)
                if _decode_change(body).is_revocation:
                    bodies.append(body)
    return bodies


def other_members(replica: Replica) -> list[MemberStatus]:
    """Return the members that may serve clients. One that has left counts, unless it can never return."""
    return [
        status
        for status in replica.members(read_now())[1:]
        if status.replaced_by is None and not (status.state == "left" and EPHEMERAL_TAG in status.member.tags)
    ]


def _decode_row(key: Key, data: bytes) -> tuple[bytes, LwwRegister]:
    entry = as_register(decode_entry(key, data))
    return entry.value.body if entry.value else b"", entry


def _decode_change(body: bytes) -> AccountChange:
    return msgspec.json.decode(body, type=AccountChange)
