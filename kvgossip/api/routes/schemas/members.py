"""The JSON schemas of cluster members and of changes to the membership."""

from collections.abc import Mapping

from kvgossip.api.http.response import Json
from kvgossip.api.routes.schemas.accounts import ACCOUNT_MODE
from kvgossip.api.routes.schemas.builders import (
    FLAG,
    INTEGER,
    NUMBER,
    OPTIONAL_FLAG,
    OPTIONAL_NUMBER,
    OPTIONAL_STRING,
    STRING,
    STRINGS,
    array,
    described,
    open_enum,
    record,
    ref,
)
from kvgossip.model.member import TAG_VALUE_CHARS_MAX, TAGS_MAX

ROOT_HASH: Json = {"type": "string", "pattern": "^[0-9a-f]{32}$"}
MEMBER_SCHEMAS: Mapping[str, Json] = {
    "Members": record({"members": array(ref("Member"))}),
    "Sample": record({"peer": ref("Member")}),
    "Member": record(
        {
            "name": STRING,
            "replica": described(
                {"type": "string", "pattern": "^[0-9a-f]{16}$"}, "Identifies the node's data directory"
            ),
            "generation": described(INTEGER, "The number of starts on that directory"),
            "incarnation": described(INTEGER, "Increases when the node refutes a suspicion or is stopped"),
            "state": {"type": "string", "enum": ["alive", "suspect", "down", "left"]},
            "is_stopped": described(FLAG, "True if it has left, but still counts toward `copies`"),
            "is_self": FLAG,
            "replaced_by": described(OPTIONAL_STRING, "The replica ID of its live replacement"),
            "is_fit": described(FLAG, "True if the node has no health problems (`troubles`)"),
            "troubles": STRINGS,
            "phi": described(NUMBER, "A live node is silent for this long with probability 10^-phi"),
            "round_trip_ms": described(OPTIONAL_NUMBER, "Measured by the last answered probe"),
            "link_round_trip_ms": described(OPTIONAL_NUMBER, "Measured by the kernel"),
            "heard_ms_ago": OPTIONAL_NUMBER,
            "is_linked": OPTIONAL_FLAG,
            "link_trouble": described(STRING, "Why the last attempt to connect failed"),
            "link_compression": described(
                open_enum(("deflate", "none"), is_nullable=True),
                "Applies to what this node sends. Null without a connection",
            ),
            "link_congestion_control": OPTIONAL_STRING,
            "link_bbr_refused": described(STRING, "Why the kernel refused BBR on a slow link, or empty"),
            "zone": STRING,
            "tags": ref("Tags"),
            "profile": described(OPTIONAL_STRING, "Its value of --profile, if it has announced one"),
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
            "root": described(ROOT_HASH, "The root hash of its data a few seconds ago"),
            "peer": STRING,
            "api": STRING,
            "software": STRING,
            "wire_version": described(INTEGER, "Increases with the features that the node supports"),
            "account_mode": ACCOUNT_MODE,
            "accounts_digest": described(STRING, "Equal on nodes that have the same accounts"),
            "redis_role": described(
                open_enum(("master", "provisional-master", "standby", "unfit"), is_nullable=True),
                "Its role for Sentinel clients in its zone; null without a Redis port",
            ),
            "redis_master": described(
                open_enum(("self", "shared"), is_nullable=True), "Its value of --redis-master"
            ),
        },
        warnings=described(
            {"type": "array", "items": record({"problem": STRING, "detail": STRING})},
            "Any health problems that `troubles` omits. For other nodes, only `disk-slow` is known",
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
                        "has_it": OPTIONAL_FLAG,
                    }
                ),
            },
        }
    ),
    "Tags": {
        "type": "object",
        "maxProperties": TAGS_MAX,
        "additionalProperties": {"type": "string", "maxLength": TAG_VALUE_CHARS_MAX},
    },
    "NodeTags": record({"tags": ref("Tags")}),
    "Forgotten": record({"forgotten": array(ref("ForgottenMember"))}),
    "ForgottenMember": record({"name": STRING, "replica": STRING}),
    "Joining": record({"joining": described(STRING, "The peer address that this node will contact")}),
    "Leaving": described(
        record(
            {"leaving": described(STRING, "The name of this node")},
            unreplicated=described(INTEGER, "The number of writes that no peer acknowledged"),
            has_data_dir=FLAG,
            is_last=described(FLAG, "True if every other member has left or is stopping"),
        ),
        "An embedded node keeps running, and sends only `leaving`",
    ),
    "DeclaredComplete": record({"node": STRING, "was_incomplete": FLAG, "unreached_seeds": STRINGS}),
}
