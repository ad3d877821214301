"""Parses JSON documents: Consul and etcd exports, kvgossip's own output, and settings.

The formats are distinguished by their fields. Detection matters because some encode values in base64 and
others as text.

Sources: the command ``consul kv export`` and Consul's response to ``GET /v1/kv/?recurse``; etcd's response to
a range request (``api/etcdserverpb/rpc.proto``), as printed by ``etcdctl get -w json``.
"""

import json
import re
from base64 import b64decode
from collections import Counter
from collections.abc import Sequence, Set
from typing import Any

from kvgossip.cli.data.formats.json_config import read_json_config
from kvgossip.cli.data.formats.json_shapes import READ_AS_ONE_KEY, describes_one_key, may_be_settings
from kvgossip.cli.data.formats.kubernetes import is_manifest, is_resource, read_resources
from kvgossip.cli.data.formats.options import ReadOptions
from kvgossip.cli.data.formats.parsed import (
    REPEATED,
    Fields,
    ImportFormatError,
    ParsedFile,
    ParsedKey,
    key_from_base64,
    key_location,
    notice,
    syntax_advice,
)
from kvgossip.cli.data.formats.tree import DEPTH_MAX
from kvgossip.cli.terminal.humanize import pluralize

_DECODER = json.JSONDecoder(object_pairs_hook=Fields)
_BLANK = re.compile(r"[ \t\n\r]*")


class JsonSyntaxError(ImportFormatError):
    """The text is not JSON."""


def read_json(text: str, options: ReadOptions) -> ParsedFile:
    """Detect the format of a JSON document and parse it. Raises ``ImportFormatError``."""
    try:
        document, *extra_documents = _documents(text)
    except json.JSONDecodeError as error:
        raise _syntax_error(text, error) from None
    except ValueError:
        raise ImportFormatError("has a number with too many digits: put it in quotes") from None
    except RecursionError:
        raise ImportFormatError(
            f"is JSON that is nested too deeply: the limit is {DEPTH_MAX} levels"
        ) from None
    if extra_documents or is_manifest(document, options):
        return read_resources([document, *extra_documents], options)
    if isinstance(document, list):
        return _read_list(document)
    if not isinstance(document, Fields):
        raise ImportFormatError("is a single JSON value without a name: store it with kvgossip put KEY FILE")
    return _read_object(document, text, options)


def _read_object(document: Fields, text: str, options: ReadOptions) -> ParsedFile:
    """Parse a kvgossip listing, an etcd response, a single key, or settings with one key per field."""
    if "cursor" in document and _are_objects(document.get("items"), {"key"}):
        return _read_page(document)
    header, pairs = document.get("header"), document.get("kvs") or []
    if isinstance(header, dict) and "revision" in header and _are_objects(pairs, set()):
        if document.get("more"):
            raise ImportFormatError(
                "is only the first page of an etcd response: get the keys without --limit"
            )
        return _read_etcd(pairs)
    if describes_one_key(document):
        is_ambiguous = may_be_settings(document)  # {"key": "a", "value": "b"} could also be two settings
        if is_ambiguous and options.expects_settings:
            return read_json_config(text, options)
        notices = [READ_AS_ONE_KEY] if is_ambiguous else []
        return ParsedFile("the output of kvgossip get", [_read_native(document)], notices)
    return read_json_config(text, options)


def _syntax_error(text: str, error: json.JSONDecodeError) -> JsonSyntaxError:
    if error.pos >= len(text.rstrip()) or error.msg.startswith("Unterminated string"):
        return JsonSyntaxError("is truncated")
    if text.startswith(("//", "/*", "#"), error.pos):
        reason = "JSON does not allow comments"
    elif text.startswith(("}", "]"), error.pos) and text[: error.pos].rstrip().endswith(","):
        reason = "JSON does not allow a trailing comma"
    else:
        reason = error.msg + syntax_advice(text, error.lineno)
    location = f"line {error.lineno}, column {error.colno}"
    return JsonSyntaxError(f"looks like JSON, but is invalid at {location}: {reason}")


def _documents(text: str) -> Sequence[Any]:
    """Decode one document, or the concatenated resources that ``kubectl create`` prints.

    Raises ``JSONDecodeError``.
    """
    documents: list[Any] = []
    position = _BLANK.match(text).end()  # type: ignore[union-attr]
    while position < len(text) or not documents:
        document, end = _DECODER.raw_decode(text, position)
        if documents and not (is_resource(documents[0]) and is_resource(document)):
            raise json.JSONDecodeError("Extra data", text, position)
        documents.append(document)
        position = _BLANK.match(text, end).end()  # type: ignore[union-attr]
    return documents


def _are_objects(items: object, fields: Set[str]) -> bool:
    """Return whether ``items`` is a list of objects that all have ``fields``."""
    return isinstance(items, list) and all(isinstance(item, dict) and fields <= item.keys() for item in items)


def _read_list(items: Sequence[Any]) -> ParsedFile:
    if not items:
        return ParsedFile("an empty list", [])
    for format_name, fields, read in (
        ("a Consul export", {"key", "flags", "value"}, _read_consul),
        ("a Consul response", {"Key", "Flags", "Value"}, _read_consul_response),
        ("a list of keys with their values", {"key"}, _read_native),
    ):
        if _are_objects(items, fields):
            flagged = [_name(item) for item in items if item.get("flags") or item.get("Flags")]
            names = Counter(_name(item) for item in items if read is not _read_native)
            repeated = [name for name, count in names.items() if count > 1]
            notices = notice("Consul's flags are not stored", flagged) + notice(REPEATED, repeated)
            return ParsedFile(format_name, map(read, items), notices)
    raise ImportFormatError(
        "is a JSON list, but not a list of keys and values in the format of Consul or kvgossip"
    )


def _name(item: Fields) -> str:
    return str(item.get("key", item.get("Key")))


def _read_consul(item: Fields) -> ParsedKey:
    return key_from_base64(str(item["key"]), item["value"])


def _read_consul_response(item: Fields) -> ParsedKey:
    return key_from_base64(str(item["Key"]), item["Value"])


def _read_page(page: Fields) -> ParsedFile:
    if page["cursor"] is not None:
        raise ImportFormatError("is only the first page of a listing: use kvgossip export to get all keys")
    return ParsedFile("a kvgossip listing", map(_read_native, page["items"]))


def _read_native(item: dict[str, Any]) -> ParsedKey:
    """Parse a key in the format of ``kvgossip get -o json`` or of a listing."""
    location = key_location(str(item["key"]))
    if not isinstance(item["key"], str):
        return ParsedKey(location, {}, "its name is not a string")
    if isinstance(item.get("siblings"), list) and "values" not in item:  # get --mv: values are text
        item = {name: field for name, field in item.items() if name != "siblings"} | {
            "values": item["siblings"]
        }
    if not item.keys() & {"value", "value_base64", "values", "status"}:
        return ParsedKey(
            location, {}, "it has no value; use get --prefix -o json, or ?values, to include values"
        )
    return ParsedKey(location, item)


def _read_etcd(items: Sequence[Fields]) -> ParsedFile:
    if items and not any("value" in item for item in items):
        raise ImportFormatError("is an etcd response without values: get the keys without --keys-only")
    lease_count = sum(str(item.get("lease", 0)) != "0" for item in items)
    notices = (
        [f"{pluralize(lease_count, 'key')} had a lease, and will not expire here"] if lease_count else []
    )
    return ParsedFile("an etcd response", map(_read_etcd_key, items), notices)


def _read_etcd_key(item: Fields) -> ParsedKey:
    try:
        name = b64decode(item["key"], validate=True).decode()
    except (LookupError, TypeError, ValueError):
        return ParsedKey(f"key {str(item.get('key'))[:100]!r}", {}, "its name is not base64-encoded UTF-8")
    return key_from_base64(name, item.get("value"))
