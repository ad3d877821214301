"""The JSON schemas of accounts and of changes to them."""

from collections.abc import Mapping

from kvgossip.api.admin.account_warnings import KINDS
from kvgossip.api.http.response import Json
from kvgossip.api.routes.schemas.builders import (
    FLAG,
    INTEGER,
    OPTIONAL_INTEGER,
    OPTIONAL_STRING,
    STRING,
    STRINGS,
    array,
    described,
    open_enum,
    optional_ref,
    record,
    ref,
)
from kvgossip.model.member import AccountMode
from kvgossip.security.auth.accounts_file import PASSWORD, TOKEN
from kvgossip.service.confirmation import Cause

ACCOUNT_MODE = open_enum(mode.name.lower() for mode in AccountMode)
_CREDENTIAL_TYPE = open_enum((PASSWORD, TOKEN))
_PERMISSIONS = described(STRINGS, "Permissions, such as `read app/`")
_STATUS_FIELDS: dict[str, Json] = {
    "mode": ACCOUNT_MODE,
    "problem": described(OPTIONAL_STRING, "Why the node does not use replicated accounts although it should"),
    "warnings": array(ref("AccountWarning")),
}
_ADDITION_FIELDS: dict[str, Json] = {
    "grant": _PERMISSIONS,
    "token": described(FLAG, "True to generate a token"),
    "password": STRING,
}
ACCOUNT_SCHEMAS: Mapping[str, Json] = {
    "CurrentAccount": record(
        {
            "name": described(OPTIONAL_STRING, "Null on a node without accounts"),
            "rights": _PERMISSIONS,
            "redis_databases": described(INTEGER, "The number of Redis databases"),
        }
    ),
    "AccountsStatus": record(_STATUS_FIELDS),
    "AccountWarning": record({"kind": open_enum(KINDS), "members": STRINGS, "text": STRING}),
    "Accounts": record({**_STATUS_FIELDS, "accounts": array(ref("AccountDetails"))}),
    "AccountDetails": record(
        {
            "name": STRING,
            "passwords": INTEGER,
            "tokens": INTEGER,
            "rights": _PERMISSIONS,
            "credentials": array(ref("Credential")),
            "is_replicated": FLAG,
        }
    ),
    "Credential": record(
        {
            "id": STRING,
            "type": _CREDENTIAL_TYPE,
            "created_ms": described(OPTIONAL_INTEGER, "Null if unknown, as in an accounts file"),
            "node": described(OPTIONAL_STRING, "The node at which it was created"),
        }
    ),
    "NewAccount": record({}, **_ADDITION_FIELDS),
    "AccountPatch": record(
        {},
        **_ADDITION_FIELDS,
        revoke=_PERMISSIONS,
        keep_old=FLAG,
        drop_old=_CREDENTIAL_TYPE,
        revoke_credentials=described(STRINGS, "Credential IDs"),
        wait=described(FLAG, "True to change nothing, and wait until all members enforce the revocations"),
    ),
    "AccountChange": record(
        {
            "account": described(optional_ref("AccountDetails"), "Null if the account was removed"),
            "token": described(OPTIONAL_STRING, "The new token, which is shown only once"),
            "created": ref("CreatedCredentials"),
            "possible_holders": described(STRINGS, "The nodes that may have a local account of this name"),
            "unconfirmed": array(ref("UnconfirmedMember")),
        }
    ),
    "CreatedCredentials": described(
        record({}, password=STRING, token=STRING), "The IDs of the new credentials"
    ),
    "UnconfirmedMember": record(
        {
            "name": STRING,
            "reason": STRING,
            "cause": open_enum(cause.value for cause in Cause),
            "advice": STRING,
        }
    ),
}
