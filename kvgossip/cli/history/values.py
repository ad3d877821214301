"""Fetches the values that a version listing omits, and distinguishes text from binary data."""

from dataclasses import replace

from kvgossip.cli.client.client import Client, raw
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.client.history import calls
from kvgossip.client.history.results import Version


def with_body(client: Client, kind: str, version: Version) -> Version:
    """Return ``version`` with its value, fetching the value if the listing left it out.

    If the node no longer has the value, the version is reported as purged, as after ``history --purge``.
    """
    if not calls.is_missing_body(version):
        return version
    call = calls.get_body(kind, raw(version.key.encode()), version)
    return client.call(call) or replace(version, is_purged=True, size=0)


def text_of(version: Version) -> str | None:
    """The value if it is text, and otherwise None."""
    try:
        return None if version.body is None or 0 in version.body else version.body.decode()
    except UnicodeDecodeError:
        return None


def description(version: Version) -> str:
    """Return a placeholder for a value that is not displayed, such as ``(deleted)``."""
    if version.is_deleted or version.is_purged:
        return "(deleted)" if version.is_deleted else "(purged)"
    is_binary = version.body is not None and text_of(version) is None
    return f"({'binary' if is_binary else version.type.partition(';')[0]}, {pluralize(version.size, 'byte')})"
