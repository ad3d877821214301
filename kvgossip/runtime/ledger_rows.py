"""Stores the ledger of replicated accounts (``security/auth/ledger.py``) as rows.

Each change is one row, which is never rewritten or deleted. The rows borrow ``Kind.RECEIPT``, which older
releases replicate and no client can address. A node applies a row as its commit ends, before it acknowledges
that write to a peer, so an acknowledgment proves enforcement.
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256

import msgspec

from kvgossip.errors import KvGossipError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, Kind
from kvgossip.model.member import EPHEMERAL_TAG
from kvgossip.node.history.history_rows import as_register
from kvgossip.node.interface.status import MemberStatus
from kvgossip.node.replica import Replica
from kvgossip.node.write_path.operations import Write
from kvgossip.runtime.clock import read_now
from kvgossip.security.auth.ledger import AccountChange, Ledger
from kvgossip.store.interface import RowChange

ROW_PREFIX = Key(bytes([Kind.RECEIPT]) + b"\x1faccount/")
"""No idempotency key starts with a control character, and no change marker with this one."""
_ROWS_END = Key(ROW_PREFIX + b"\xff")


class LedgerRows:
    """Merges the rows that a node receives into its ``ledger``."""

    def __init__(self, ledger: Ledger, node_name: str) -> None:
        self.is_damaged = False
        """True if a stored row is missing from the ledger, because it could not be read."""
        self.revocations: dict[str, list[Dot]] = {}
        """The writes that revoked something and that a member may lack, by account."""
        self._ledger = ledger
        self._node_name = node_name

    def write_for(self, change: AccountChange, author: str) -> Write:
        data = msgspec.json.encode(msgspec.structs.replace(change, author=author, node=self._node_name))
        return Write(Key(ROW_PREFIX + sha256(data).hexdigest()[:32].encode()), Value(data))

    def load(self, replica: Replica) -> bool:
        """Merge all stored rows into the ledger. Return True if there are any."""
        rows: list[tuple[Key, bytes]] = []
        start, self.is_damaged = ROW_PREFIX, False
        try:
            while page := replica.scan_bytes(start, _ROWS_END, rows_max=1_024, bytes_max=1 << 20):
                rows += page
                start = Key(page[-1][0] + b"\0")
        except KvGossipError:
            self.is_damaged = True
        self._merge(rows)
        return bool(rows)

    def receive(self, changes: Sequence[RowChange]) -> list[AccountChange] | None:
        """Merge the ledger's rows among ``changes``, and return their contents, or None if there are none."""
        rows = [(row.key, row.data) for row in changes if row.key.startswith(ROW_PREFIX) and row.data]
        return self._merge(rows) if rows else None

    def _merge(self, rows: Iterable[tuple[Key, bytes]]) -> list[AccountChange]:
        changes = []
        for key, data in rows:
            try:
                entry = as_register(decode_entry(key, data))
                change = msgspec.json.decode(entry.value.body if entry.value else b"", type=AccountChange)
            except (KvGossipError, msgspec.DecodeError, UnicodeError):
                self.is_damaged = True
                continue
            changes.append(msgspec.structs.replace(change, time_ms=stamp_ms(entry.stamp)))
            if change.is_revocation:
                self.revocations.setdefault(change.name, []).extend(entry.dots())
        self._ledger.merge(changes)
        return changes


def other_members(replica: Replica) -> list[MemberStatus]:
    """Return the members that may serve clients. One that has left counts, as it may be restarting."""
    return [
        status
        for status in replica.members(read_now())[1:]
        if status.replaced_by is None and not (status.state == "left" and EPHEMERAL_TAG in status.member.tags)
    ]
