# Generated from async_handle.py by scripts/generate_sync.py.
# Do not edit: change the source, and run `make generate`.
"""The methods of ``kv.history`` and ``kv.mv.history``."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from kvgossip.client.arguments import Duration
from kvgossip.client.entry import Entry
from kvgossip.client.handles import Execute
from kvgossip.client.history import calls
from kvgossip.client.history.calls import Moment
from kvgossip.client.history.results import HistoryPolicy, Reverted, Version
from kvgossip.client.http.urls import check_prefix


class History:
    """Reads earlier versions of keys, and reverts keys to them. See docs/guides/history.md.

    >>> kv.history.enable("config/", keep=timedelta(days=30))
    >>> kv.history.revert_prefix("config/", to=timedelta(minutes=10))

    A time is a ``datetime`` with a time zone, an RFC 3339 string, or a duration that counts back from now:
    a ``timedelta``, a number of seconds, or a string such as ``"10m"``.
    """

    def __init__(self, do: Execute, kind: str) -> None:
        self._execute = do
        self._kind = kind

    def enable(
        self, prefix: str, *, keep: Duration | str, versions: int | None = None, all_keys: bool = False
    ) -> None:
        """Switch history on for the keys that start with ``prefix``, in the whole cluster.

        Args:
            keep: How long to keep a version after it was replaced.
            versions: The maximum number of versions per key. If omitted, it is unchanged for a prefix that
                already has history. A new prefix gets 100, or the current limit of its keys if that is more.
            all_keys: Accept an empty prefix, which stands for all keys.

        This needs the permission ``operate``.
        """
        prefix = calls.check_selection(prefix, all_keys=all_keys)
        self._execute(calls.set_policy(self._kind, prefix, keep, versions))

    def disable(self, prefix: str, *, all_keys: bool = False) -> None:
        """Switch history off for a prefix. Existing versions expire as scheduled.

        Disabling ``app/`` does not affect history that was enabled for a longer prefix, such as ``app/db/``.
        An empty prefix needs ``all_keys``. This needs the permission ``operate``.
        """
        prefix = calls.check_selection(prefix, all_keys=all_keys)
        self._execute(calls.set_policy(self._kind, prefix, "off", None))

    def policies(self) -> list[HistoryPolicy]:
        """Return the retention settings of each prefix for this type of key, sorted by prefix."""
        return [policy for policy in self._execute(calls.policies()) if policy.kind == self._kind]

    def versions(
        self, key: str, *, since: Moment | None = None, conflicts: bool = False, values: bool = True
    ) -> list[Version]:
        """Return the versions of a key, newest first.

        Args:
            since: Return only the versions that were written at this time or later.
            conflicts: Return only the writes that lost to a concurrent one. It does not apply to ``mv`` keys.
            values: With False, the values are left out, which is faster if they are large.
        """
        page = self._execute(calls.versions(self._kind, key, since, conflicts=conflicts))
        return list(self._fetch_missing_values(page.versions, values=values))

    def scan(
        self, prefix: str = "", *, since: Moment | None = None, conflicts: bool = False, values: bool = True
    ) -> Iterator[Version]:
        """Iterate over the versions of the keys that start with ``prefix``, fetching a page at a time.

        The versions of a key come together, newest first. The arguments are those of ``versions``.
        """
        for call in calls.version_pages(self._kind, prefix, since, conflicts=conflicts):
            page = self._execute(call)
            yield from self._fetch_missing_values(page.versions, values=values)

    def get(self, key: str, version: Version | str) -> Entry:
        """Return the value of one version with its content type and expiry time.

        Raises ``Conflict`` if the version is a delete or ``purge`` has erased its value, and
        ``RejectedError`` if there is no such version.
        """
        entry: Entry = self._execute(calls.get(self._kind, key, version))
        return entry

    def revert(
        self, key: str, to: Version | Moment, *, ttl: Duration | None = None, dry_run: bool = False
    ) -> Reverted:
        """Revert a key to a version, given as a ``Version`` or its ID, or to its state at a time.

        The old value is written again, with its content type and expiry time. The node first synchronizes
        with the other members, which may add ten seconds to the client's ``timeout``. Raises
        ``RejectedError`` if the key has no version at all.

        Args:
            ttl: A new TTL for the restored version. Without it, an expired version raises ``Conflict``.
            dry_run: Report what would be done, and change nothing.
        """
        result: Reverted = self._execute(calls.revert(self._kind, key, to, ttl, dry_run=dry_run))
        return result

    def revert_prefix(
        self,
        prefix: str,
        to: Moment,
        *,
        dry_run: bool = False,
        partial_prefix: bool = False,
        all_keys: bool = False,
    ) -> Reverted:
        """Revert the keys that start with ``prefix`` to their state at a time, deleting those created since.

        This is not atomic, but it is safe to repeat with the same absolute time. An empty prefix needs
        ``all_keys``. Any other must end with a separator, unless ``partial_prefix`` is set. Raises
        ``Conflict`` if history was switched on after that time.
        """
        prefix = check_prefix(calls.check_selection(prefix, all_keys=all_keys), is_partial=partial_prefix)
        pages = calls.revert_pages(self._kind, prefix, to, dry_run=dry_run)
        return calls.join([self._execute(call) for call in pages])

    def purge(self, key: str) -> list[str]:
        """Erase all values in the history of a key, on every node. Authors and times stay.

        Return the names of the unreachable members, which keep the values until they reconnect.

        The current value is not changed, and old backups keep the bytes. This needs the permission
        ``operate``.
        """
        unreachable: list[str] = self._execute(calls.purge(self._kind, key))
        return unreachable

    def _fetch_missing_values(self, versions: Iterable[Version], *, values: bool) -> Iterator[Version]:
        """Fetch the values that are too large for a listing, skipping versions that have since vanished."""
        for version in versions:
            resolved: Version | None = version if values else replace(version, body=None)
            if values and calls.is_missing_body(version):
                resolved = self._execute(calls.get_body(self._kind, version.key, version))
            if resolved is not None:
                yield resolved
