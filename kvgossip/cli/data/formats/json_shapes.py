"""Tells a JSON object that describes one key from an object of settings, in which each field is a key.

* ``{"key": "a", "value": "b", "etag": "...", "stamp": "..."}`` is kvgossip's output for the key ``a``.
* ``{"key": "a", "port": 80}`` has two settings, named ``key`` and ``port``.
* ``{"key": "a", "value": "b"}`` can be either. It is read as one key, unless the command expects settings.
"""

from typing import Any

from kvgossip.api.batches.shorthand_line import ShorthandLine

READ_AS_ONE_KEY = "read as one exported key; if its fields are settings, use --input-format json"

_OPERATIONS = ("put", "get", "delete", "add", "touch")
_EXPORT_FIELDS = frozenset(ShorthandLine.__struct_encode_fields__)


def describes_one_key(fields: dict[str, Any]) -> bool:
    """Return whether an object has one of the shapes in which kvgossip or Consul writes a key."""
    if "key" not in fields or isinstance(fields["key"], dict):
        return False
    names = fields.keys()
    has_special_value = "value_base64" in names or "siblings" in names
    is_get_output = names >= {"etag", "stamp"}
    is_consul_entry = names == {"key", "flags", "value"}
    return (
        has_special_value
        or is_get_output
        or is_consul_entry
        or _is_batch_operation(fields)
        or _is_batch_result(fields)
        or _is_listing_item(fields)
    )


def may_be_settings(fields: dict[str, Any]) -> bool:
    """Return whether an object lacks the fields that clearly mark it as kvgossip's own output."""
    is_stored_key = "key" in fields and bool(fields.keys() & {"etag", "siblings", "value_base64"})
    return not (_is_batch_operation(fields) or is_stored_key or problem_detail(fields))


def problem_detail(line: object) -> str | None:
    """Return the error message if ``line`` is the ``{"problem": {...}}`` that ends an aborted listing."""
    match line:
        case {"problem": {"type": str(), "detail": str(detail)}, **others} if "key" not in others:
            return detail
    return None


def _is_batch_operation(fields: dict[str, Any]) -> bool:
    return "key" in fields and fields.get("op") in _OPERATIONS


def _is_batch_result(fields: dict[str, Any]) -> bool:
    return isinstance(fields.get("status"), int) and ("line" in fields or fields["status"] == 404)


def _is_listing_item(fields: dict[str, Any]) -> bool:
    """Return whether an object has a value or a set member, and no field that is unknown to kvgossip."""
    has_value = "value" in fields or "values" in fields or fields.keys() >= {"kind", "member"}
    return has_value and fields.keys() <= _EXPORT_FIELDS
