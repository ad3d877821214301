"""Validates client input and builds mutations from it. Invalid input raises ``OperationError``."""

import re
from collections.abc import Sequence
from hashlib import blake2b, sha256

from kvgossip.config import CONTENT_TYPE_BYTES_MAX, TIMESTAMP_MS_MAX, VALUE_BYTES_MAX
from kvgossip.duration import parse_parameter_ms
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.idempotency_record import idempotency_record_key
from kvgossip.model.ids import Key, Kind, is_collection_key
from kvgossip.named_tuples import new_tuple
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.reads.view import View, read_view
from kvgossip.replica.writes.operations import NO_CONDITION, Change, Condition, Increment, Touch, Write
from kvgossip.replica.writes.transaction import Transaction
from kvgossip.service.errors import OperationError, Reason

TTL_S_MAX = 10 * 365 * 86_400
"""Ten years. A value that should last longer needs no TTL."""
AMOUNT_DIGITS_MAX = 18
COPIES_DIGITS_MAX = 6
IDEMPOTENCY_KEY = re.compile(r"[!-~]{1,64}", re.ASCII)

_QUORUMS = {quorum.value: quorum for quorum in Quorum}
_ZONE_PREFIX = "zone:"
_TOKEN_CHARS = frozenset("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
_SET = int(Kind.SET)


def put(
    key: Key,
    body: bytes,
    content_type: str = "",
    expires_ms: int = 0,
    context: VersionVector | None = None,
    condition: Condition = NO_CONDITION,
) -> Write:
    """Build a write that stores a value under a key or in a field, or adds a member to a set."""
    is_member = key[0] == _SET
    if body and is_member:
        detail = "a set member cannot have a value; send an empty body, or use a map"
        raise OperationError(Reason.BAD_BODY, detail)
    if len(body) > VALUE_BYTES_MAX:
        raise OperationError(
            Reason.VALUE_TOO_LARGE,
            f"the value is {len(body)} bytes long, but the limit is {VALUE_BYTES_MAX}",
            limit="value_bytes_max",
            limit_value=VALUE_BYTES_MAX,
        )
    content_type = checked_content_type(content_type) if content_type else ""
    value = new_tuple(Value, (body, "" if is_member else content_type, expires_ms))
    return new_tuple(Write, (key, value, context, condition, ""))


def increment(
    key: Key,
    amount: object,
    expires_ms: int = 0,
    condition: Condition = NO_CONDITION,
    idempotency_key: str | None = None,
) -> Increment:
    if idempotency_key is not None and not IDEMPOTENCY_KEY.fullmatch(idempotency_key):
        detail = "Idempotency-Key must be 1 to 64 printable ASCII characters without spaces"
        raise OperationError(Reason.BAD_REQUEST, detail)
    record_key = None if idempotency_key is None else idempotency_record_key(idempotency_key, key)
    return Increment(key, checked_amount(amount), expires_ms, condition, record_key)


def touch(key: Key, expires_ms: int, condition: Condition = NO_CONDITION) -> Touch:
    """Build a touch of a key, set or map. An expiry of 0 clears the TTL."""
    if is_collection_key(key) and condition is not NO_CONDITION:
        detail = "a whole set or map has no ETag; remove If-Match and If-None-Match"
        raise OperationError(Reason.BAD_PRECONDITION, detail)
    return Touch(key, expires_ms, condition)


def checked_amount(amount: object) -> int:
    if isinstance(amount, int) and not isinstance(amount, bool) and abs(amount) < 10**AMOUNT_DIGITS_MAX:
        return amount
    detail = f"add must be an integer of at most {AMOUNT_DIGITS_MAX} digits, such as 1 or -5"
    raise OperationError(Reason.BAD_PARAMETER, detail)


def checked_content_type(text: str) -> str:
    """Return the content type to store, which is empty for the default one."""
    if not text or text == DEFAULT_CONTENT_TYPE:
        return ""
    if len(text) > CONTENT_TYPE_BYTES_MAX:
        raise OperationError(
            Reason.BAD_CONTENT_TYPE,
            f"the content type is {len(text)} characters long, but the limit is {CONTENT_TYPE_BYTES_MAX}",
            limit="content_type_bytes_max",
            limit_value=CONTENT_TYPE_BYTES_MAX,
        )
    main, slash, rest = text.partition("/")
    sub = rest.partition(";")[0].rstrip(" ")
    is_well_formed = slash and main and sub and _TOKEN_CHARS.issuperset(main) and _TOKEN_CHARS.issuperset(sub)
    if not (is_well_formed and text.isascii() and text.isprintable()):
        detail = "the content type must have the form type/subtype, in printable ASCII"
        raise OperationError(Reason.BAD_CONTENT_TYPE, detail)
    return text


def parse_ttl_ms(text: str) -> int:
    """Return a TTL in milliseconds, rounded up."""
    ttl_ms = parse_parameter_ms(text)
    if ttl_ms is not None and 0 < ttl_ms <= TTL_S_MAX * 1_000:
        return ttl_ms
    raise OperationError(
        Reason.BAD_TTL,
        f"ttl must be greater than 0 and at most {TTL_S_MAX} seconds (ten years), such as 90, 0.5, 15m or"
        " 1h30m",
        limit="ttl_s_max",
        limit_value=TTL_S_MAX,
    )


def expiry_after(wall_ms: int, ttl: str | None) -> int:
    """Return the absolute expiry time that is stored with a value; 0 without a TTL."""
    return 0 if ttl is None else min(wall_ms + parse_ttl_ms(ttl), TIMESTAMP_MS_MAX)


def parse_copies(text: str, parameter: str = "copies") -> AckGoal:
    """Return how many nodes must acknowledge a write. ``parameter`` is the name that the client used."""
    if text in _QUORUMS:
        return AckGoal(_QUORUMS[text])
    if text.startswith(_ZONE_PREFIX) and len(text) > len(_ZONE_PREFIX):
        return AckGoal(1, text.removeprefix(_ZONE_PREFIX))
    if text.isascii() and text.isdigit() and len(text) <= COPIES_DIGITS_MAX and int(text):
        return AckGoal(int(text))
    detail = f"{parameter} must be a positive number of nodes, majority, all or zone:NAME"
    raise OperationError(Reason.BAD_PARAMETER, detail)


# -- preconditions


_SINGLE_ETAG = re.compile(r'"([\w-]+)"', re.ASCII)
"""One strong ETag such as ours, which is what nearly all clients send."""
_LIST_ITEM = re.compile(r'[ \t,]*(W/)?"([!\x23-\x7e\x80-\uffff]*)"[ \t]*(?:,[ \t,]*|$)')


def parse_condition(if_match: Sequence[str] | None, if_none_match: Sequence[str] | None) -> Condition:
    """Parse the values of ``If-Match`` and ``If-None-Match``. Raises ``OperationError`` if malformed.

    Each is a list of ETags, which are versions in double quotes (RFC 9110, section 8.8.3). A precondition is
    checked only against local state, so it is not a lock.
    """
    if if_match is None and if_none_match is None:
        return NO_CONDITION
    return Condition(
        None if if_match is None else _parse_etags(if_match, is_strong=True),
        None if if_none_match is None else _parse_etags(if_none_match, is_strong=False),
    )


def may_replace_only_value(change: Change) -> bool:
    return (
        isinstance(change, Write)
        and change.condition.if_match is not None
        and change.context is None
        and change.value is not None
        and change.key[0] == Kind.MV
        and change.condition.is_compare_and_set
    )


def with_implied_context(change: Change, transaction: Transaction) -> Change:
    """Give a PUT the context of the key's only value, if its ``If-Match`` proves that the client knows it.

    A matching ETag can stand in for the causal context only if every response with that ETag showed or wrote
    the value to be replaced. A write that leaves the values of other clients in place also returns the key's
    ETag, so a match proves nothing about a version that such a write may have produced.
    """
    if not isinstance(change, Write) or not may_replace_only_value(change):
        return change
    try:
        view = read_view(transaction.rows, change.key, lambda: transaction.wall_ms)
    except CorruptRowError, EncodingError:
        return change  # the write reads the same row, and reports the error
    if _etag_implies_value(view) and change.condition.holds(view.version, is_live=True):
        return change._replace(context=view.context)
    return change


def _etag_implies_value(view: View) -> bool:
    """Return True if the key has one value, and no write that left it in place returned the current ETag.

    Such a write is a DELETE, which leaves a tombstone, or a later PUT whose value expired at once.
    """
    if len(view.siblings) != 1 or not isinstance(view.entry, MvRegister):
        return False
    (only,) = view.siblings
    assert only.value is not None
    return all(
        other.value is not None and (other.timestamp < only.timestamp or other.value.body == only.value.body)
        for other in view.entry.siblings
    )


def _parse_etags(lines: Sequence[str], *, is_strong: bool) -> tuple[str, ...]:
    """Parse an ETag list. Omit items that cannot match: ``"*"``, and weak ETags if ``is_strong``."""
    text = ",".join(lines).strip(" \t")
    single = _SINGLE_ETAG.fullmatch(text)
    if single is not None:
        return (single[1],)
    if text == "*":
        return ("*",)
    etags: list[str] = []
    position = 0
    while position < len(text) or not text:
        match = _LIST_ITEM.match(text, position)
        if match is None:
            raise OperationError(
                Reason.BAD_PRECONDITION,
                'If-Match and If-None-Match must be * or a list of ETags in double quotes, such as "a", "b"',
            )
        position = match.end()
        if match[2] != "*" and not (is_strong and match[1]):
            etags.append(match[2])
    return tuple(etags)


# -- idempotent batches


KEYS_MAX = 100_000
"""How many distinct keys are tracked for one batch. That takes about 10 MB until the batch ends."""
_RESET = -1
"""Stands in for the count of a key that this batch has put or deleted."""


class BatchIdempotency:
    """Assigns idempotency records to the increments of one batch. It must see all changes, in order.

    A batch is streamed, so it cannot be recognized as a retry before its first lines take effect, and the
    first attempt may have stopped anywhere. Each increment therefore gets its own record, identified by the
    ``Idempotency-Key`` header, the counter's key, and its position among that counter's increments in the
    batch. A counter's first increment has the same record as a single ``POST ?add`` with that header
    (``model/idempotency_record.py``).

    An increment that follows a put or delete of its counter in the same batch gets no record. A retry repeats
    the put or delete, which resets the counter, so skipping the increment would lose it.
    """

    def __init__(self, header: str) -> None:
        # A batch accepts any text as its key, so one that a single request would reject is hashed.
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
