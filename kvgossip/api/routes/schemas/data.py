"""The JSON schemas of keys, collections, batches, history and errors."""

from collections.abc import Mapping

from kvgossip.api.http.response import Json
from kvgossip.api.keys.key_browser import KINDS
from kvgossip.api.routes.schemas.builders import (
    FLAG,
    INTEGER,
    NUMBER,
    OPTIONAL_STRING,
    STRING,
    STRINGS,
    array,
    described,
    mapping,
    record,
    ref,
)
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.history.record import Source
from kvgossip.replica.history.reader import VersionState
from kvgossip.service.history.revert_plan import RevertAction
from kvgossip.service.key_browser import FOLDER

_POLICY: Json = {"anyOf": [ref("Policy"), {"type": "null"}]}
_VALUE_FIELDS: dict[str, Json] = {"value": STRING, "value_base64": STRING, "expires_ms": INTEGER}
"""A value has either ``value`` or ``value_base64``, and ``expires_ms`` if it has a TTL."""
_LONG_POLL_FIELDS: dict[str, Json] = {
    "events": described(array(ref("WatchEvent")), "Only in the response to a long poll (`watch` and `wait`)"),
    "token": described(STRING, "The `token` for the next long poll"),
    "present": described(FLAG, "True if the long poll has caught up with the node"),
}
"""Optional fields rather than an alternative schema, which would change the type that a listing returns."""
_SIBLING_VALUE = record({"type": STRING, "dot": STRING}, **_VALUE_FIELDS)
DATA_SCHEMAS: Mapping[str, Json] = {
    "Bytes": {
        "type": "string",
        "format": "binary",
        "description": f"The value, at most {VALUE_BYTES_MAX} bytes",
    },
    "Counter": {"type": "string", "description": "A decimal integer"},
    "EncodedLines": {"type": "string", "format": "binary", "description": "JSON Lines in UTF-8"},
    "Problem": record(
        {"type": STRING, "title": STRING, "status": INTEGER, "detail": STRING},
        limit=STRING,
        limit_value=INTEGER,
        stored=described(FLAG, "With `outcome-unknown`: this node has the write, which lacks its copies"),
        result=described({}, "With `stored`, the JSON body that a success would have had"),
        warnings=described(STRINGS, "With `catching-up`, the lines that follow `ok` once the node is ready"),
    ),
    "Siblings": {
        "type": "array",
        "items": record(
            {"value": STRING, "type": STRING, "dot": STRING, "stamp": STRING},
            text=STRING,
            expires_ms=INTEGER,
        ),
    },
    "VectorClock": record(
        {
            "clock": array(
                record({"writer": STRING, "node": OPTIONAL_STRING, "counter": STRING, "ranges": STRINGS})
            )
        }
    ),
    "LongPoll": record(_LONG_POLL_FIELDS),
    "MvResult": {"anyOf": [ref("Siblings"), ref("VectorClock"), ref("LongPoll")]},
    "Page": record(
        {},
        cursor=described(OPTIONAL_STRING, "Null on the last page, and absent from a long poll"),
        items={"type": "array", "items": ref("Item")},
        keys={"type": "array", "items": STRING},
        **_LONG_POLL_FIELDS,
    ),
    # Item comes first, because generators name the type of ``values`` after its first use.
    "Item": record(
        {"key": STRING, "etag": STRING, "size": INTEGER, "type": STRING},
        siblings=INTEGER,
        **_VALUE_FIELDS,
        values=array(_SIBLING_VALUE),
        context=STRING,
        problem=ref("Problem"),
    ),
    "WatchEvent": record(
        {"event": described(STRING, "Such as `put`, `delete`, `expire`, `conflict` or `reset`")},
        **dict.fromkeys(("token", "key", "kind", "member", "field", "etag", "stamp", "type"), STRING),
        size=INTEGER,
        siblings=INTEGER,
        **_VALUE_FIELDS,
        values=array(_SIBLING_VALUE),
        context=STRING,
        problem=ref("Problem"),
        expired_ms=INTEGER,
        reason=STRING,
        health=STRINGS,
        cut_off=STRINGS,
    ),
    "KeyPage": record(
        {
            "items": {"type": "array", "items": ref("KeySummary")},
            "scanned": described(INTEGER, "The number of keys examined, including deleted ones"),
            "next_key": described({"type": ["string", "null"]}, "The name at which the cursor continues"),
            "cursor": OPTIONAL_STRING,
        }
    ),
    "KeySummary": record(
        {"key": STRING, "kind": {"enum": [*KINDS, FOLDER]}},
        size=described(INTEGER, "The total size of the values in bytes"),
        siblings=INTEGER,
        count=described(INTEGER, "The number of elements of a set or map"),
        is_count_exact=described(FLAG, "False if counting stopped after 1,000 rows or 4 MiB"),
        expires_ms=described(INTEGER, "When the key, or its last sibling, expires"),
    ),
    # Count comes first, because openapi-generator's Python client would take it for an empty page.
    "PageOrCount": {"anyOf": [ref("Count"), ref("Page")]},
    "Count": record({"count": INTEGER}),
    "SetChange": {
        "type": "object",
        "properties": {"add": STRINGS, "remove": STRINGS},
        "minProperties": 1,
        "additionalProperties": True,
    },
    "MapPatch": mapping(
        described({}, 'The new value of the field, or null to remove it. Binary data is `{"base64": "AAE="}`')
    ),
    "Changed": record({"added": INTEGER, "removed": INTEGER}),
    "SetMembers": record({}, members=STRINGS, cursor=OPTIONAL_STRING, count=INTEGER, **_LONG_POLL_FIELDS),
    "Fields": record(
        {}, fields={"type": "object"}, cursor=OPTIONAL_STRING, count=INTEGER, sum=INTEGER, **_LONG_POLL_FIELDS
    ),
    "Deleted": record({"deleted": INTEGER, "kept": INTEGER}, unrecorded=INTEGER),
    "Policy": record(
        {
            "kind": {"enum": ["kv", "mv"]},
            "prefix": STRING,
            **dict.fromkeys(("keep_ms", "versions", "since_ms"), INTEGER),
        }
    ),
    "Policies": record({"policies": {"type": "array", "items": ref("Policy")}}),
    "PolicySet": record({"policy": _POLICY}),
    "Purged": record({"key": STRING, "purged_until_ms": INTEGER, "unreachable": STRINGS}),
    "Purges": record(
        {
            "purges": {"type": "array", "items": record({"key": STRING, "purged_until_ms": INTEGER})},
            "cursor": OPTIONAL_STRING,
        }
    ),
    "Versions": record(
        {
            "versions": {"type": "array", "items": ref("Version")},
            "policy": _POLICY,
            "since": OPTIONAL_STRING,
            "cursor": OPTIONAL_STRING,
        }
    ),
    "Version": record(
        {
            **dict.fromkeys(("key", "version", "stamp"), STRING),
            "time_ms": INTEGER,
            "state": {"enum": [state.value for state in VersionState]},
            "source": {"enum": [source.name.lower() for source in Source]},
            "node": OPTIONAL_STRING,
            "account": OPTIONAL_STRING,
            "parents": STRINGS,
            "deleted": FLAG,
        },
        lost_to=STRING,
        type=STRING,
        size=INTEGER,
        purged=FLAG,
        **_VALUE_FIELDS,
    ),
    "Reverted": record(
        {
            "to": OPTIONAL_STRING,
            "keys": {
                "type": "array",
                "items": record(
                    {
                        "key": STRING,
                        "action": {"enum": [action.value for action in RevertAction]},
                        "versions": STRINGS,
                    },
                    unrecorded=FLAG,
                ),
            },
            "unsynchronized": STRINGS,
            "not_covered": {"type": "array", "items": record({"kind": STRING, "key": STRING})},
            "not_reverted": {"type": "array", "items": record({"kind": STRING, "key": STRING})},
            "is_complete": FLAG,
            "is_beyond_retention": FLAG,
            "is_partly_covered": FLAG,
            "cursor": OPTIONAL_STRING,
        }
    ),
    "Lines": {"type": "array", "items": ref("Line")},
    "Line": record(
        {"op": {"enum": ["put", "get", "delete", "add", "touch"]}, "key": STRING},
        kind={"enum": ["kv", "mv", "set", "map"]},
        member=STRING,
        field=STRING,
        add=INTEGER,
        value=STRING,
        value_base64=STRING,
        type=STRING,
        context=STRING,
        ttl={"anyOf": [NUMBER, {"enum": ["never"]}]},
        expires_ms=INTEGER,
    ),
}
