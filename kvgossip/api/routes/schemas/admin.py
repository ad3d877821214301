"""The JSON schemas of the admin API."""

from collections.abc import Mapping

from kvgossip.api.admin.faults import FOR_S_MAX
from kvgossip.api.http.response import Json
from kvgossip.api.routes.schemas.builders import (
    FLAG,
    INTEGER,
    NUMBER,
    OPTIONAL_INTEGER,
    OPTIONAL_NUMBER,
    STRING,
    STRINGS,
    described,
    record,
    ref,
)
from kvgossip.model.member import TAG_VALUE_CHARS_MAX, TAGS_MAX
from kvgossip.node.interface.status import LagReason, StallCause

ADMIN_SCHEMAS: Mapping[str, Json] = {
    "Object": {"type": "object"},
    "Aggregate": record(
        {
            "metric": STRING,
            **dict.fromkeys(("count", "sum", "average", "error"), NUMBER),
            **dict.fromkeys(("minimum", "maximum", "epoch", "age_ms"), INTEGER),
        }
    ),
    "Status": record(
        {
            "node": STRING,
            "cluster": STRING,
            "software": STRING,
            "is_ready": FLAG,
            "has_joined": FLAG,
            "troubles": STRINGS,
            "health": {
                "description": "Every reason why the node's answers may not be current",
                "type": "array",
                "items": record(
                    {
                        "problem": described(STRING, "A stable name, such as `catching-up`"),
                        "detail": described(STRING, 'An explanation that follows the words "the node"'),
                        "reactions": described(STRINGS, "Such as `fails-readiness`. Empty for a warning"),
                    }
                ),
            },
            "root": {"type": "string", "pattern": "^[0-9a-f]{32}$"},
            "entries": INTEGER,
            "staleness_ms": OPTIONAL_NUMBER,
            "lag": {"anyOf": [ref("Lag"), {"type": "null"}]},
            "received": {
                "type": "object",
                "description": "What `rumors`, `anti-entropy` and the `log` of older peers have delivered"
                " since the start",
                "additionalProperties": record(
                    dict.fromkeys(("entries", "superseded", "duplicates", "bytes"), INTEGER)
                ),
            },
            "stalled_peers": {
                "description": "The reachable peers from which replication makes no progress",
                "type": "array",
                "items": record(
                    {
                        "name": STRING,
                        "replica": STRING,
                        "cause": {"enum": [cause.value for cause in StallCause]},
                        "stalled_ms": INTEGER,
                    }
                ),
            },
        }
    ),
    "Lag": record(
        {
            "reason": described(
                {"enum": [reason.value for reason in LagReason]},
                "`bootstrap` for a new node, `restore` after a backup, and otherwise `replication`",
            ),
            "missing_entries": described(OPTIONAL_INTEGER, "An estimate of what has yet to arrive"),
            "missing_bytes": OPTIONAL_INTEGER,
            "received_entries": described(INTEGER, "What has arrived since the node began to catch up"),
            "received_bytes": INTEGER,
            "entries_per_s": described(NUMBER, "The rate over the last 15 seconds"),
            "bytes_per_s": described(INTEGER, "The same rate in bytes, before compression"),
            "remaining_ms": described(OPTIONAL_INTEGER, "The time needed at this rate, if known"),
            "stalled_ms": described(INTEGER, "How long nothing has arrived, or 0 below 15 seconds"),
        }
    ),
    "Members": record({"members": {"type": "array", "items": ref("Member")}}),
    "Sample": record({"peer": ref("Member")}),
    "Member": record(
        {
            "name": STRING,
            "replica": described(
                {"type": "string", "pattern": "^[0-9a-f]{16}$"}, "Identifies the node's data directory"
            ),
            "generation": described(INTEGER, "The number of starts on that directory"),
            "incarnation": described(INTEGER, "Increases when the node refutes a suspicion or is stopped"),
            "state": {"enum": ["alive", "suspect", "down", "left"]},
            "is_stopped": described(FLAG, "True if it has left, but still counts toward `copies`"),
            "is_self": FLAG,
            "replaced_by": described({"type": ["string", "null"]}, "The replica ID of its live replacement"),
            "is_fit": described(FLAG, "True if the node has no health problems (`troubles`)"),
            "troubles": {"type": "array", "items": STRING},
            "phi": described(
                {"type": "number"}, "A live node is silent for this long with probability 10^-phi"
            ),
            "round_trip_ms": described(OPTIONAL_NUMBER, "Measured by the last answered probe"),
            "link_round_trip_ms": described(OPTIONAL_NUMBER, "Measured by the kernel"),
            "heard_ms_ago": OPTIONAL_NUMBER,
            "is_linked": {"type": ["boolean", "null"]},
            "link_trouble": described(STRING, "Why the last attempt to connect failed"),
            "link_compression": described(
                {"enum": ["deflate", "none", None]},
                "Applies to what this node sends. Null without a connection",
            ),
            "link_congestion_control": {"type": ["string", "null"]},
            "link_bbr_refused": described(STRING, "Why the kernel refused BBR on a slow link, or empty"),
            "zone": STRING,
            "tags": ref("Tags"),
            "entries": described(INTEGER, "Includes history records and tombstones"),
            "staleness_ms": described(
                INTEGER, "How old its data may be: 0 below a minute, then 1, 2, 4 minutes and so on"
            ),
            "load": record(
                {
                    "keys": described(INTEGER, "May be minutes old; the other figures are seconds old"),
                    "writes_per_s": INTEGER,
                    "cpu_permille": INTEGER,
                    "memory_bytes": INTEGER,
                    "disk_free_bytes": INTEGER,
                }
            ),
            "root": described(
                {"type": "string", "pattern": "^[0-9a-f]{32}$"}, "The root hash of its data a few seconds ago"
            ),
            "peer": STRING,
            "api": STRING,
            "software": STRING,
            "wire_version": described(INTEGER, "Increases with the features that the node supports"),
            "redis_role": described(
                {"enum": ["master", "provisional-master", "standby", "unfit", None]},
                "Its role for Sentinel clients in its zone; null without a Redis port",
            ),
            "redis_master": described({"enum": ["self", "shared", None]}, "Its value of --redis-master"),
        },
        warnings=described(
            {"type": "array", "items": record({"problem": STRING, "detail": STRING})},
            "The queried node's own health problems that are not gossiped, if it has any",
        ),
    ),
    "Copies": record(
        {
            "dot": STRING,
            "copies": INTEGER,
            "members": {
                "type": "array",
                "items": record(
                    {
                        "name": STRING,
                        "replica": STRING,
                        "zone": STRING,
                        "state": STRING,
                        "is_stopped": FLAG,
                        "has_it": {"type": ["boolean", "null"]},
                    }
                ),
            },
        }
    ),
    "NewAccount": record({}, grant=STRINGS, token=FLAG, password=STRING),
    "AccountPatch": record(
        {},
        grant=STRINGS,
        revoke=STRINGS,
        token=FLAG,
        password=STRING,
        keep_old=FLAG,
        drop_old=STRING,
        revoke_credentials=STRINGS,
        wait=FLAG,
    ),
    "Tags": {
        "type": "object",
        "maxProperties": TAGS_MAX,
        "additionalProperties": {"type": "string", "maxLength": TAG_VALUE_CHARS_MAX},
    },
    "Rules": {
        "type": "object",
        "additionalProperties": False,
        "properties": {
            rule: {"type": "array", "items": {"type": "string", "minLength": 1}}
            for rule in ("block", "drop_to", "drop_from")
        }
        | {"for_s": {"type": "number", "exclusiveMinimum": 0, "maximum": FOR_S_MAX}},
    },
}
