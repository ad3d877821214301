"""A small result reads few rows of a large set or map, and indexes never change a result."""

from random import Random

import pytest

from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.resp import pipeline
from kvgossip.resp.pipeline import Execution
from kvgossip.runtime import startup
from kvgossip.store import element_index
from kvgossip.store.memory import MemoryStore
from tests.resp.port import Error, redis_port
from tests.suites import cases

pytestmark = pytest.mark.slow

SIZE = 2_000
NAMES = [f"{number:04}" for number in range(SIZE)]


@pytest.fixture(scope="module")
def port():
    """A node with large collections. It keeps its tombstones, as if a member were down."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MemoryStore, "scan_gc_deadlines", lambda *_, **__: [])
        with redis_port() as port:
            port.connect().pipeline(
                *[("SADD", name, *NAMES) for name in ("full", "sparse", "deleted", "dropped")],
                ("HSET", "hash", *[word for name in NAMES for word in (name, name)]),
                ("SREM", "sparse", *NAMES[:-1]),
                *("SADD one 0007", "EXPIRE dropped 9999", "DEL deleted dropped"),
            )
            yield port


@pytest.fixture
def rows_read(monkeypatch):
    """The row counts of the reads made for clients. Background tasks use the store directly."""
    counts = []

    def count_rows(owner, name, count_of):
        method = getattr(owner, name)

        def counting(self, *arguments, **options):
            result = method(self, *arguments, **options)
            counts.append(count_of(self, result))
            return result

        monkeypatch.setattr(owner, name, counting)

    count_rows(RowReader, "scan", lambda _, rows: len(rows))
    count_rows(RowReader, "scan_bytes", lambda _, rows: len(rows))
    count_rows(RowReader, "read", lambda *_: 1)
    count_rows(element_index.ElementIndex, "catch_up", lambda index, _: index.rows_read)
    return counts


@pytest.mark.parametrize(
    "request_line",
    [
        *("EXISTS deleted", "EXISTS dropped", "GET deleted", "TYPE sparse", "TTL sparse", "HGET deleted a"),
        *("SCARD full", "HLEN hash", "SMEMBERS sparse", "SSCAN sparse 0", "SCAN 0", "DBSIZE"),
        *("SPOP full", "SRANDMEMBER full", "SRANDMEMBER full -5", "HRANDFIELD hash 3 WITHVALUES"),
        *("SINTER full one", "SDIFF one full", "SINTERCARD 2 full sparse", "SINTERCARD 1 full LIMIT 2"),
        *("/v1/set/full?count", "/v1/set/sparse?limit=1", "/v1/set/dropped"),
        *("/v1/set", "DEL deleted", "DEL dropped"),
    ],
)
def test_a_small_result_reads_few_rows_even_after_a_write(port, rows_read, request_line):
    redis = port.connect()
    for _ in range(2):
        redis.pipeline("SADD full new", "SADD sparse new", "HSET hash new 1")
        rows_read.clear()
        if request_line.startswith("/"):
            assert port.http.get(request_line).status == 200
        else:
            assert not isinstance(redis(request_line), Error)
    assert sum(rows_read) < SIZE / 4


def test_counting_a_prefix_reads_few_rows_once_the_whole_set_was_counted(port, rows_read):
    redis = port.connect()
    redis.pipeline("SCARD full", "SADD full new")
    rows_read.clear()
    assert port.http.get("/v1/set/full?count&prefix=1").status == 200
    assert sum(rows_read) < SIZE / 4


@pytest.mark.parametrize("name", ["deleted", "dropped"])
def test_deleting_a_recreated_set_skips_its_old_members(port, rows_read, name):
    redis = port.connect()
    for _ in range(2):
        redis("SADD", name, "0000", "new")
        rows_read.clear()
        assert port.http.call("DELETE", f"/v1/set/{name}").json() == {"deleted": 2, "kept": 0}
        assert redis("EXISTS", name) == 0
    assert sum(rows_read) < SIZE / 4


def test_random_fields_come_with_their_values(port):
    redis = port.connect()
    for count in (300, -300):
        reply = redis("HRANDFIELD hash", count, "WITHVALUES")
        assert len(reply) == 600
        assert redis("HMGET hash", *reply[::2]) == reply[1::2]
    assert len(set(redis("HRANDFIELD hash 300"))) == 300


@pytest.mark.parametrize("memory_bytes_max", [5_000, 1 << 20])
def test_sets_agree_with_a_model_inside_and_outside_transactions(monkeypatch, memory_bytes_max):
    monkeypatch.setattr(element_index, "MEMORY_BYTES_MAX", memory_bytes_max)
    monkeypatch.setattr(element_index, "PAGE_ROWS", 40)
    monkeypatch.setattr(element_index, "COMMIT_ROWS_MAX", 50)
    rng = Random(1)
    universe = [b"%d" % number for number in range(120)]
    model = {"a": set(), "b": set()}
    with redis_port() as port:
        redis = port.connect()
        for _ in range(80):
            name, other = rng.sample(sorted(model), 2)
            members = rng.sample(universe, rng.choice([1, 5, 70]))
            operands = {"SADD": members, "SREM": members, "SPOP": [3], "EXPIRE": [9999], "DEL": []}
            (command,) = rng.choices(list(operands), weights=[5, 3, 3, 1, 1])
            reads = [f"{read} {name}" for read in ("EXISTS", "SCARD", "SMEMBERS")]
            reads += [f"SINTER {name} {other}", f"SDIFF {name} {other}", f"SRANDMEMBER {name} 200"]
            reply, *inside = redis.pipeline("MULTI", (command, name, *operands[command]), *reads, "EXEC")[-1]
            live = model[name]
            if command == "SADD":
                live.update(members)
            elif command == "SREM":
                live.difference_update(members)
            elif command == "SPOP":
                assert len(live.intersection(reply)) == min(3, len(live))
                live.difference_update(reply)
            elif command == "DEL":
                live.clear()
            expected = [live, live & model[other], live - model[other], live]
            for exists, count, *listings in (inside, redis.pipeline(*reads)):
                assert (exists, count) == (bool(live), len(live))
                assert [*map(sorted, listings)] == [*map(sorted, expected)]


def test_indexes_follow_the_memory_limit(monkeypatch):
    monkeypatch.setattr(startup, "read_memory_limit", lambda: 1 << 20)
    with redis_port() as port:
        redis = port.connect()
        for name in "abcd":
            assert redis("SADD", name, *NAMES[:500]) == redis("SCARD", name) == 500
        assert 0 < port.node.replica._components.element_indexes.memory_bytes <= 64 << 10


@cases("set_count", [2, 5, 10], ci=2)
def test_an_intersection_of_500_members_in_total_is_atomic(monkeypatch, set_count):
    names, size, interrupted = NAMES[:set_count], 500 // set_count, []
    with redis_port() as port:
        redis = port.connect()
        redis.pipeline(*[("SADD", name, *NAMES[:size]) for name in names])
        monkeypatch.setattr(pipeline, "RUN_COST", 0)
        monkeypatch.setattr(Execution, "_record_interruption", lambda self: interrupted.append(self.command))
        assert redis("SINTERCARD", set_count, *names) == size
    assert not interrupted
