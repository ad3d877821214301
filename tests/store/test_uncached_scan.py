"""The scan of a delta transfer is bounded, and shows nothing that is unpublished."""

from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch, Store
from tests.store.rows import change, key, put, value


def test_scan_stops_at_either_limit_and_reports_the_end(store: Store) -> None:
    put(store, a=value(b"1"), b=value(b"2"), c=value(b"3"))
    expected = ([(key("b"), value(b"2"))], key("b"))
    assert store.scan_uncached(key("b"), rows_max=1, bytes_max=1_000) == expected
    assert store.scan_uncached(key("b"), rows_max=9, bytes_max=1) == expected
    assert store.scan_uncached(key("d"), rows_max=9, bytes_max=1_000) == ([], None)


def test_scan_hides_a_batch_in_flight(store: Store) -> None:
    put(store, a=value(b"old"), c=value(b"old"))
    batch = Batch([change(store, "a", value(b"new")), change(store, "b", value(b"new"))])
    store.prepare(batch)
    store.write(batch)
    rows, last_key = store.scan_uncached(Key(b""), rows_max=9, bytes_max=1_000)
    assert ({data for _, data in rows}, last_key) == ({value(b"old")}, key("c"))
