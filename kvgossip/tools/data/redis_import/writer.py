"""Write the pages of a Redis database to a node in batches, leaving out what the node already has.

If a collection has a TTL, each written page is followed by a touch. The page and its touch are in the same
batch, so a collection that expires during the import leaves no elements behind.
"""

import sys
from collections.abc import Iterator, Sequence

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, is_collection_key, kind_of, name_of
from kvgossip.terminal.output import Listing
from kvgossip.tools.data.key_writer import BATCH_BYTES_MAX, KeyChange, plan_ttl_removals, write_changes
from kvgossip.tools.data.redis_import.destination import find_hidden
from kvgossip.tools.data.redis_import.reader import KeyPage
from kvgossip.tools.data.redis_import.report import ImportReport, KeyOutcome, Skipped
from kvgossip.tools.remote.batches import (
    BatchOperation,
    display_name,
    key_fields,
    touch_operation,
    value_fields,
)
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.current_values import CurrentValues, read_current_values
from kvgossip.tools.remote.nodes import Nodes

BATCH_ROWS_MAX = 1_000
EXPIRY_TOLERANCE_MS = 2_000
"""Expiry times this close count as equal: each run reads the node's clock only to within a second."""


class Writer:
    """Buffers pages and writes them, or with ``preview`` only lists the keys that would change.

    All methods raise ``CommandError``.
    """

    def __init__(self, nodes: Nodes, report: ImportReport, preview: Listing | None) -> None:
        self._nodes = nodes
        self._report = report
        self._preview = preview
        self._pages: list[KeyPage] = []
        self._row_count = self._bytes = 0
        self._outcome: KeyOutcome | None = None
        """How the key of the latest page has been counted so far."""
        self._last_hidden: Key | None = None

    def add(self, page: KeyPage) -> None:
        self._pages.append(page)
        self._row_count += max(len(page.rows), 1)
        self._bytes += sum(len(value.body) for _, value in page.rows)
        if self._row_count >= BATCH_ROWS_MAX or self._bytes >= BATCH_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        pages = self._without_hidden(self._pages)
        self._pages = []
        self._row_count = self._bytes = 0
        differing = self._without_stored_rows(pages)
        failed = self._write([page for page in differing if page.rows]) if self._preview is None else {}
        for key, reason in failed.items():
            print(f"kvgossip: {display_name(key)} {reason}", file=sys.stderr)
        for page, written in zip(pages, differing, strict=True):
            changed = KeyOutcome.FAILED if page.key in failed else KeyOutcome.COPIED
            self._count(page, changed if written.rows else KeyOutcome.UNCHANGED)

    def _without_hidden(self, pages: Sequence[KeyPage]) -> list[KeyPage]:
        """Report and leave out the hashes and sets that Redis clients could not read from the node."""
        hidden = find_hidden(self._nodes, {page.key for page in pages if is_collection_key(page.key)})
        for page in pages:
            if page.key in hidden and page.key != self._last_hidden:
                self._last_hidden = page.key
                reason = f"the node has a {hidden[page.key]} of the same name; delete that, and import again"
                self._report.skip(Skipped(reason, name_of(page.key)))
        return [page for page in pages if page.key not in hidden]

    def _without_stored_rows(self, pages: Sequence[KeyPage]) -> list[KeyPage]:
        # One request reads all pages. It streams one result per row, in the same order.
        results = read_current_values(self._nodes, [key for page in pages for key, _ in page.rows])
        differing = []
        for page in pages:
            rows = []
            for key, value in page.rows:
                if not _is_stored(value, page.collection_expires_ms, current=next(results)):
                    rows.append((key, value))
            differing.append(page._replace(rows=rows))
        next(results, None)  # reading to the end closes the connection
        return differing

    def _write(self, pages: Sequence[KeyPage]) -> dict[Key, str]:
        """Write the pages, and return an explanation for each key that the node rejected."""
        client = Client(self._nodes)
        failed = write_changes(client, [KeyChange(page.key, list(_operations(page))) for page in pages])
        return write_changes(client, self._find_stale_ttls(pages)) | failed

    def _find_stale_ttls(self, pages: Sequence[KeyPage]) -> list[KeyChange]:
        """Plan to clear the TTL of collections that have one on the node, but none in Redis.

        The node reports a collection's TTL along with any live element. The longest-lived element is read for
        this, because it is the least likely to have expired since it was written.
        """
        latest = {page.key: page for page in pages if is_collection_key(page.key)}
        longest_lived = [
            max(page.rows, key=lambda row: row[1].expires_ms or sys.maxsize)
            for page in latest.values()
            if not page.collection_expires_ms
        ]
        return plan_ttl_removals(self._nodes, [element for element, _ in longest_lived])

    def _count(self, page: KeyPage, outcome: KeyOutcome) -> None:
        """Count each key once: as failed if any page failed, otherwise as copied if any was written.

        The pages of a key are consecutive. A page with a higher outcome than the earlier pages moves its key
        to that outcome's count.
        """
        report, kind = self._report, kind_of(page.key)
        report.element_count += len(page.rows) if is_collection_key(page.key) else 0
        if page.is_first:
            self._outcome = None
        if not page.rows or (self._outcome is not None and self._outcome.value >= outcome.value):
            return
        if self._outcome is not None:
            report.outcomes[self._outcome, kind] -= 1
        report.outcomes[outcome, kind] += 1
        self._outcome = outcome
        if self._preview is not None and outcome is KeyOutcome.COPIED:
            fields = key_fields(page.key)
            self._preview.add(f"put\t{fields['kind']}\t{display_name(page.key)}", {"op": "put", **fields})


def _is_stored(value: Value, collection_expires_ms: int, current: CurrentValues) -> bool:
    """Return whether the node already stores ``value``, with the same TTLs."""
    if abs(current.collection_expires_ms - collection_expires_ms) > EXPIRY_TOLERANCE_MS:
        return False
    return any(
        (stored.body, stored.content_type) == (value.body, value.content_type)
        and abs(stored.expires_ms - value.expires_ms) <= EXPIRY_TOLERANCE_MS
        for stored in current.values
    )


def _operations(page: KeyPage) -> Iterator[BatchOperation]:
    for key, value in page.rows:
        yield {"op": "put", **key_fields(key), **value_fields(value)}
    if page.collection_expires_ms:
        yield touch_operation(page.key, page.collection_expires_ms)
