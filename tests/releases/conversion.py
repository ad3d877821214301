"""Converts the data directory of a release with RocksDB, and reads everything in it."""

from contextlib import closing
from pathlib import Path

from kvgossip.model.gc.deadline import GC_DEADLINE_MAX
from kvgossip.model.ids import Key
from kvgossip.replica.membership.local_cluster import stored_digest_seed
from kvgossip.store.sqlite.opening import open_directory

MANY = 1 << 30


def convert(path: Path) -> dict[str, object]:
    with closing(open_directory(path, stored_digest_seed)) as store:
        return {
            "rows": store.scan(Key(b""), None, rows_max=MANY, bytes_max=MANY),
            "deadlines": store.scan_gc_deadlines(1, GC_DEADLINE_MAX, rows_max=MANY),
            "records": list(store.scan_meta("")),
            "root": store.tree.root,
            "loss": store.data_loss_reason,
        }
