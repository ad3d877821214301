"""Keeps the numbered Redis databases (``SELECT 1``) from taking over keys that an older release has stored.

The key ``a`` of database 1 is stored as ``@kvgossip-db/1/a`` (``model/database_names.py``). Release 0.4.0
accepted that as an ordinary name. Such a *legacy key* must stay in database 0, out of reach of a FLUSHDB in
database 1. One replicated row for the whole cluster, the *marker*, says what the reserved prefix means::

    marker     keys under the prefix    databases 1 and up
    present    any or none              available, and those keys belong to them
    absent     none                     available, and the first write under the prefix adds the marker
    absent     some (legacy keys)       unavailable until those keys are gone

This module defines the marker and the test for the second column. ``node/write_dispatch.py`` writes the
marker, and ``service/keyspace/naming.py`` reads it.
"""

from kvgossip.model.crdt.value import Value
from kvgossip.model.database_names import RESERVED_PREFIX
from kvgossip.model.ids import COLLECTIONS, Key, Kind
from kvgossip.node.read_path.scan import STEP_ROWS, Scan
from kvgossip.node.read_path.view import RowSource, read_view
from kvgossip.node.write_path.operations import Write

MARKER_KEY = Key(bytes([Kind.RECEIPT]) + RESERVED_PREFIX)
"""Borrows the key type of idempotency records, which older releases replicate and no client can address."""
MARKER_WRITE = Write(MARKER_KEY, Value(b""))
SEARCHED_ROWS_MAX = 256
"""Bounds the search. With more tombstones than this, the prefix counts as in use until they are collected."""


def is_prefix_in_use(rows: RowSource, wall_ms: int) -> bool:
    """Return True if a string, hash or set has a name under the reserved prefix, or may have one.

    Readers and the writer of the marker must get the same result.
    """
    for kind in (Kind.KV, *COLLECTIONS):
        scan = Scan(Key(bytes([kind]) + RESERVED_PREFIX))
        row_count = 0
        while not scan.is_done:
            # ``raw_step`` returns every row, tombstones included. An ordinary step skips tombstones if it has
            # a cached list of live keys, so one caller could reach the limit while another does not.
            for key, _ in scan.raw_step(rows, STEP_ROWS):
                row_count += 1
                if row_count > SEARCHED_ROWS_MAX or read_view(rows, key, lambda: wall_ms).value is not None:
                    return True
    return False
