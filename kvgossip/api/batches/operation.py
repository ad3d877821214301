"""The operations that a batch line can contain, and their conversion to mutations.

    {"op": "put", "kind": "kv", "key": "a", "value": "text", "type": "text/plain", "ttl": 60}
    {"op": "put", "kind": "mv", "key": "a", "value_base64": "AAE=", "context": "…"}
    {"op": "get", "key": "a"}
    {"op": "get", "kind": "mv", "key": "a", "context": "…"}
    {"op": "delete", "key": "a"}
    {"op": "add", "key": "visits", "add": 1, "ttl": 60}
    {"op": "touch", "key": "session/1", "ttl": 60}                     or "never"
    {"op": "put", "kind": "set", "key": "admins", "member": "ada"}
    {"op": "put", "kind": "map", "key": "site", "field": "theme", "value": "dark"}
    {"op": "touch", "kind": "map", "key": "site", "ttl": 60}

``kind`` defaults to ``kv``. Instead of ``ttl``, a line can give the absolute time ``expires_ms``, as returned
by a get. Fields that would have no effect are rejected.
"""

from decimal import Decimal
from typing import Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType

from kvgossip.api.collections.element import element_key
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.keys.items import ELEMENT_NOUNS
from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import ContextError
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.ids import Key, Kind, make_collection_key, make_key
from kvgossip.model.tokens.causal_context import decode_context
from kvgossip.replica.writes.operations import Change, Write
from kvgossip.service import validation
from kvgossip.service.caller import Caller
from kvgossip.service.context_hints import explain_context
from kvgossip.service.errors import OperationError

KindName = Literal["kv", "mv", "set", "map"]
_KINDS: dict[str, Kind] = {"kv": Kind.KV, "mv": Kind.MV, "set": Kind.SET, "map": Kind.MAP}
_EXPIRY_MS_MIN = 10**11
"""A time in 1973. A smaller number, such as a time in seconds or a duration, would delete the value."""


class BatchOperation(Struct, tag_field="op", forbid_unknown_fields=True, gc=False):
    """Fields common to all operations. ``name`` is the key as the client sent it."""

    name: str = msgspec.field(default="", name="key")
    kind: KindName = "kv"
    member: str | UnsetType = UNSET
    map_field: str | UnsetType = msgspec.field(default=UNSET, name="field")

    def key(self) -> Key:
        """Build the storage key. Raises ``ProblemError``, ``KeyNameError`` or ``LimitError``."""
        kind = _KINDS[self.kind]
        has_member, has_field = self.member is not UNSET, self.map_field is not UNSET
        if (has_member and kind is not Kind.SET) or (has_field and kind is not Kind.MAP):
            detail = "member is valid only with kind set, and field only with kind map; set kind to match"
            raise ProblemError(Problem.BAD_LINE, detail)
        if self.kind in ("kv", "mv"):
            return make_key(kind, self.name.encode())
        collection = make_collection_key(kind, self.name.encode())
        element = self.member if has_member else self.map_field
        if element is not UNSET:
            if isinstance(self, Touch):
                detail = (
                    f"a single {ELEMENT_NOUNS[kind]} cannot be touched; put it again with a new ttl, or"
                    f" touch the whole {self.kind}"
                )
                raise ProblemError(Problem.BAD_LINE, detail)
            return element_key(collection, element)
        if isinstance(self, Touch):
            return collection
        raise ProblemError(
            Problem.BAD_LINE,
            f"{ELEMENT_NOUNS[kind]} is missing; it is required for this operation on a {self.kind}",
        )


class Get(BatchOperation, tag="get"):
    context: str | UnsetType = UNSET


class Delete(BatchOperation, tag="delete"):
    context: str | UnsetType = UNSET


class Put(BatchOperation, tag="put"):
    value: str | UnsetType = UNSET
    value_base64: bytes | UnsetType = UNSET
    type: str = ""
    context: str | UnsetType = UNSET
    ttl: int | float | UnsetType = UNSET
    expires_ms: int | UnsetType = UNSET


class Add(BatchOperation, tag="add", kw_only=True):
    amount: int = msgspec.field(name="add")
    ttl: int | float | UnsetType = UNSET
    expires_ms: int | UnsetType = UNSET


class Touch(BatchOperation, tag="touch"):
    ttl: int | float | Literal["never"] | UnsetType = UNSET
    expires_ms: int | UnsetType = UNSET


WriteOperation = Put | Delete | Add | Touch


def to_mutation(caller: Caller, operation: WriteOperation, key: Key) -> Change:
    """Validate a write operation and build its change. Raises ``ProblemError`` or ``OperationError``."""
    if isinstance(operation, Delete):
        return Write(key, None, parse_context(caller.node.secret, operation, key))
    now_ms = 0 if operation.ttl is UNSET else caller.wall_ms()
    if isinstance(operation, Put):
        return to_write(operation, key, now_ms, parse_context(caller.node.secret, operation, key))
    if operation.kind == "mv":
        raise ProblemError(Problem.BAD_LINE, "mv keys do not support add or touch; use put instead")
    if isinstance(operation, Add):
        return validation.increment(key, checked_amount(operation.amount), _expiry_of(operation, now_ms))
    if operation.ttl is UNSET and operation.expires_ms is UNSET:
        raise ProblemError(Problem.BAD_LINE, "a touch requires either ttl or expires_ms")
    return validation.touch(key, _expiry_of(operation, now_ms))


def _expiry_of(operation: Put | Add | Touch, now_ms: int) -> int:
    """Return the expiry time in Unix milliseconds, or 0 for none."""
    if operation.expires_ms is not UNSET:
        if operation.ttl is not UNSET:
            raise ProblemError(Problem.BAD_LINE, "a line can have ttl or expires_ms, but not both")
        return checked_expiry(operation.expires_ms)
    if operation.ttl is UNSET or operation.ttl == "never":
        return 0
    return validation.expiry_after(now_ms, ttl_text(operation.ttl))


def checked_amount(amount: object) -> int:
    try:
        return validation.checked_amount(amount)
    except OperationError as error:
        raise ProblemError(Problem.BAD_LINE, str(error)) from None


def parse_context(secret: ClusterSecret, operation: Get | Put | Delete, key: Key) -> VersionVector | None:
    """Decode the operation's causal context, if it has one. Raises ``ProblemError``."""
    if operation.context is UNSET:
        return None
    if operation.kind != "mv":
        raise ProblemError(
            Problem.BAD_CONTEXT, "only mv keys take a causal context; remove the context, or set kind to mv"
        )
    try:
        return decode_context(secret, key, operation.context)
    except ContextError as error:
        detail = explain_context(operation.context) or (
            f"{error}; to store a value from another key or cluster, omit the context"
        )
        raise ProblemError(Problem.BAD_CONTEXT, detail) from None


def to_write(put: Put, key: Key, now_ms: int, context: VersionVector | None = None) -> Write:
    """Build the write for a put, whose ``ttl`` starts at ``now_ms``.

    Raises ``ProblemError`` or ``OperationError``.
    """
    if put.kind == "set" and put.value is UNSET and put.value_base64 is UNSET:
        put.value = ""  # a member has no value
    if (put.value is UNSET) is (put.value_base64 is UNSET):
        raise ProblemError(Problem.BAD_LINE, "a put requires exactly one of value and value_base64")
    body = put.value.encode() if isinstance(put.value, str) else put.value_base64
    assert isinstance(body, bytes)
    if body and put.kind == "set":
        raise ProblemError(Problem.BAD_LINE, "a set member cannot have a value; use a map instead")
    return validation.put(key, body, put.type, _expiry_of(put, now_ms), context)


def ttl_text(ttl: object) -> str:
    """Return a ``ttl`` that is a JSON number of seconds as text. Raises ``ProblemError`` (400)."""
    if not isinstance(ttl, int | float) or isinstance(ttl, bool):
        raise ProblemError(Problem.BAD_TTL, "ttl must be a number of seconds")
    return format(Decimal(str(ttl)), "f")


def checked_expiry(expires_ms: object) -> int:
    """Validate an absolute expiry time. Raises ``ProblemError`` (400)."""
    if isinstance(expires_ms, int) and _EXPIRY_MS_MIN <= expires_ms <= TIMESTAMP_MS_MAX:
        return expires_ms
    raise ProblemError(
        Problem.BAD_TTL,
        "expires_ms must be a time between the years 1973 and 3000, in milliseconds since the Unix epoch;"
        " give a duration in seconds as ttl",
    )
