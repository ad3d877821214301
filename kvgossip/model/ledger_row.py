"""Identifies the rows that hold changes to replicated accounts, which a full disk still admits.

Otherwise a leaked token that fills the disk could not be revoked. Only administrators write such rows. Like
tombstones, they are small, and never use the store's reserve.
"""

from kvgossip.model.ids import Key, Kind

ROW_PREFIX = Key(bytes([Kind.IDEMPOTENCY]) + b"\x1faccount/")
"""No idempotency key starts with a control character, and no change marker with this one."""
FULL_DISK_BYTES_MAX = 16 << 10
"""The largest change that a full disk admits."""
ENTRY_OVERHEAD_BYTES = 128
"""An upper bound on what the encoding of an entry adds to a change."""


def is_urgent_change(key: bytes, body: bytes) -> bool:
    """Return True if a full disk admits a local write of the value ``body``."""
    return key.startswith(ROW_PREFIX) and len(body) <= FULL_DISK_BYTES_MAX


def is_urgent_entry(key: bytes, data: bytes) -> bool:
    """Return True if a full disk admits the encoded entry ``data`` from a peer."""
    return key.startswith(ROW_PREFIX) and len(data) <= FULL_DISK_BYTES_MAX + ENTRY_OVERHEAD_BYTES
