"""``kvgossip history --diff``: what each version changed, as a unified diff against its parent.

A version's parents are the versions that the write replaced on its node. A *purged* version is still listed,
but an operator has erased its value.
"""

from collections.abc import Iterator, Sequence
from difflib import unified_diff

from kvgossip.cli.client.client import Client, raw
from kvgossip.cli.history.table import ShortIds
from kvgossip.cli.history.times import format_time
from kvgossip.cli.history.values import description, text_of, with_body
from kvgossip.client.history import calls
from kvgossip.client.history.results import Version

NO_VALUE = "/dev/null"


class Differ:
    """Compares versions with their parents, which it fetches if a filter has left them out of the listing."""

    def __init__(self, client: Client, kind: str, listed: Sequence[Version]) -> None:
        self.short_id = ShortIds.of_versions(listed)
        self._client = client
        self._kind = kind
        self._known = {(version.key, version.id): version for version in listed}
        self._complete_keys: set[str] = set()
        """The keys whose unfiltered history has already been fetched."""

    def lines(self, version: Version) -> Iterator[str]:
        """Yield the unescaped lines of a version's diff. Its body must already have been fetched."""
        if version.is_purged:
            yield "the value was purged"
            return
        if not version.parents:
            # Only a version that was recorded as it was written proves, by having no parents, that the key
            # was new. Other versions were recorded afterwards, from the stored value.
            if version.source != "write":
                yield "the previous version is not known"
            yield from self._compare(None, version)
        # If a kv version has two parents, the second is a snapshot of the first with later increments or
        # TTL changes applied. That is the value that the version replaced.
        for parent_id in version.parents if self._kind == "mv" else version.parents[-1:]:
            parent = self._find(version.key, parent_id)
            if parent is None or parent.is_purged:
                reason = "is not in the history" if parent is None else "was purged"
                yield f"the previous version, {self.short_id(parent_id)}, {reason}"
                parent = None
            yield from self._compare(parent, version)

    def _find(self, key: str, version_id: str) -> Version | None:
        if (key, version_id) not in self._known and key not in self._complete_keys:
            self._complete_keys.add(key)
            page = self._client.call(calls.versions(self._kind, raw(key.encode())))
            self._known |= {(key, version.id): version for version in page.versions}
        found = self._known.get((key, version_id))
        return found and with_body(self._client, self._kind, found)

    def _compare(self, parent: Version | None, version: Version) -> Iterator[str]:
        old, new = (None if side is None or side.is_deleted else side for side in (parent, version))
        if old is None and new is None:
            yield "deleted"
            return
        if old is not None and new is not None and old.type != new.type:
            yield f"content type: {old.type} -> {new.type}"
        if new is not None and (old and old.expires_ms) != new.expires_ms:
            yield f"expires: {f'{_expiry(old)} -> ' if old else ''}{_expiry(new)}"
        old_text, new_text = ("" if side is None else text_of(side) for side in (old, new))
        if old is not None and new is not None and old.body == new.body:
            yield "the value is unchanged"
            return
        yield f"--- {self._label(old)}"
        yield f"+++ {self._label(new)}"
        if old_text is None or new_text is None:
            yield from (
                sign + description(side) for sign, side in (("-", old), ("+", new)) if side is not None
            )
        else:
            yield from _hunks(old_text, new_text)

    def _label(self, version: Version | None) -> str:
        return NO_VALUE if version is None else f"{version.key}\t{self.short_id(version.id)}"


def _expiry(version: Version) -> str:
    return f"{format_time(version.expires_ms)} UTC" if version.expires_ms else "never"


def _hunks(old: str, new: str) -> Iterator[str]:
    """Yield the lines of a unified diff, without its file headers.

    Most values have no final newline, so its absence is marked only if the other side has one.
    """
    marks_end = bool(old and new) and old.endswith("\n") != new.endswith("\n")
    lines = unified_diff(_lines(old, marks_end=marks_end), _lines(new, marks_end=marks_end), lineterm="")
    for line in list(lines)[2:]:
        yield from line.split("\n")


def _lines(text: str, *, marks_end: bool) -> list[str]:
    lines = text.removesuffix("\n").split("\n") if text else []
    if marks_end and not text.endswith("\n"):
        lines[-1] += "\n\\ No newline at end of value"
    return lines
