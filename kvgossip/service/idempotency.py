"""``Idempotency-Key`` for batches, so that a retry applies each increment only once.

A batch is streamed, so it cannot be recognized as a retry before its first lines take effect, and the first
attempt may have stopped anywhere. Each increment therefore gets its own idempotency record (a row with its
result, which a retry returns), identified by the header, the counter's key, and its position among that
counter's increments in the batch. A counter's first increment has the same record as a single ``POST ?add``
with that header (``model/idempotency_record.py``).

An increment that follows a put or delete of its counter in the same batch gets no record. A retry repeats the
put or delete, which resets the counter, so skipping the increment would lose it.
"""

from hashlib import blake2b, sha256

from kvgossip.model.idempotency_record import idempotency_record_key
from kvgossip.model.ids import Key
from kvgossip.node.write_path.operations import Change, Increment, Write
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.validation import IDEMPOTENCY_KEY

KEYS_MAX = 100_000
"""How many distinct keys are tracked for one batch. That takes about 10 MB until the batch ends."""
_RESET = -1
"""Stands in for the count of a key that this batch has put or deleted."""


class BatchIdempotency:
    """Assigns idempotency records to the increments of one batch. It must see all changes, in order."""

    def __init__(self, header: str) -> None:
        # Releases up to 0.3.0 accepted any header on a batch, so an invalid one is hashed, not rejected.
        is_valid_key = IDEMPOTENCY_KEY.fullmatch(header)
        self._idempotency_key = (
            header if is_valid_key else sha256(header.encode(errors="backslashreplace")).hexdigest()
        )
        self._counts: dict[int, int] = {}
        """The number of increments so far, or ``_RESET``, for each key. Keys are hashed to save memory."""

    def assign(self, change: Change) -> Change:
        """Return ``change``, with an idempotency record key if it is an increment that needs one.

        Raises ``OperationError`` for an increment of a key beyond the first ``KEYS_MAX``.
        """
        if not isinstance(change, Increment | Write):
            return change
        hashed = _hash(change.key)
        is_trackable = hashed in self._counts or len(self._counts) < KEYS_MAX
        if isinstance(change, Write):
            if is_trackable:
                self._counts[hashed] = _RESET
            return change
        if not is_trackable:
            raise OperationError(
                Reason.TOO_MANY_CHANGES,
                f"a batch with an Idempotency-Key can increment only the first {KEYS_MAX} distinct keys"
                " that it writes; send the rest in another batch",
                limit="idempotent_batch_keys_max",
                limit_value=KEYS_MAX,
            )
        count = self._counts.get(hashed, 0)
        if count == _RESET:
            return change
        self._counts[hashed] = count + 1
        # An idempotency key contains no spaces, so the suffix cannot cause a collision.
        name = f"{self._idempotency_key} {count + 1}" if count else self._idempotency_key
        return change._replace(idempotency_key=idempotency_record_key(name, change.key))


def _hash(key: Key) -> int:
    return int.from_bytes(blake2b(key, digest_size=15).digest())
