"""Large commands and replies take turns when they exceed the memory budget."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from kvgossip.config import Tuning
from kvgossip.resp import memory_budget, pipeline
from tests.resp.port import encode, redis_port
from tests.suites import cases
from tests.waiting import until

VALUE = b"v" * 500_000
LARGE_READ = ("mget", *["k"] * 30)


@pytest.fixture
def port():
    with redis_port(tuning=Tuning(stream_bytes_max=8 << 20)) as port:
        port.connect()("set k", VALUE)
        yield port


@pytest.mark.slow
def test_requests_that_each_exceed_the_budget_all_succeed(port, monkeypatch):
    # Half of the budget must hold what the waiting connections have buffered, however slow their clients are.
    port.listener._connections.memory.bytes_max = 12 << 20
    monkeypatch.setattr(memory_budget, "SETTLED_BYTES", 64 << 10)
    requests = [[LARGE_READ, LARGE_READ], ["multi", *[("set", "j", VALUE)] * 30, "exec"]] * 4
    requests += [["multi", *[("getset", "k", VALUE)] * 2, *["get k"] * 30, "exec"]] * 4
    with ThreadPoolExecutor(len(requests)) as pool:
        replies = pool.map(lambda commands: set(port.connect().pipeline(*commands)[-1]), requests)
        assert list(replies) == [{VALUE}, {"OK"}] * 4 + [{VALUE}] * 4
    until(lambda: port.listener._connections.memory.used_bytes == 0, "all memory is returned")


def test_a_transaction_gets_the_overdraft_even_if_every_run_is_out_of_time(port, monkeypatch):
    monkeypatch.setattr(pipeline, "RUN_S", 0.0)
    assert port.connect().pipeline("multi", *[("set", "j", VALUE)] * 20, "exec")[-1] == ["OK"] * 20


@pytest.mark.slow
def test_a_stalled_client_delays_only_large_requests_and_only_for_a_while(port, monkeypatch):
    memory = port.listener._connections.memory
    stalled, waiting, other = port.connect(), port.connect(), port.connect()
    stalled.pipeline("multi", *[("set", "j", VALUE)] * 20)
    waiting.sock.sendall(encode(*LARGE_READ))
    until(lambda: memory._waiters, "the read waits")
    assert memory.used_bytes < 21 * len(VALUE)
    assert other.pipeline("incr n", "get k") == [1, VALUE]
    assert other.pipeline("multi", "get k", "incr n", "exec")[-1] == [VALUE, 2]
    monkeypatch.setattr(memory_budget, "OVERDRAFT_TIMEOUT_S", 0.0)
    assert stalled.read().startswith("OOM")
    assert waiting.read() == [VALUE] * 30


@contextmanager
def waiting_for_memory(port, client, *command):
    """Send a command while another client has used up the budget, and free the budget after the block."""
    memory = port.listener._connections.memory
    stalled = port.connect()
    stalled.pipeline("multi", *[("set", "j", VALUE)] * 10)
    client.sock.sendall(encode(*command))
    until(lambda: memory._waiters, "the command waits")
    assert memory.used_bytes < 11 * len(VALUE)
    yield
    stalled("discard")


@cases("reads", [[LARGE_READ], ["get k"] * 30, ["getex k"] * 30], quick=1)
def test_a_transaction_waits_for_memory_and_takes_effect_once(port, reads):
    client, other, subscriber = port.connect(), port.connect(), port.connect()
    subscriber("subscribe news")
    other("hset h f 1")
    expected = other.pipeline(*reads)
    client.pipeline("multi", "incr n", "del h", "publish news first", *reads, "incr n")
    with waiting_for_memory(port, client, "exec"):
        assert other.pipeline("incr n", "hget h f") == [1, b"1"]
    assert client.read() == [2, 1, 1, *expected, 3]
    other("publish news last")
    assert [subscriber.read()[2] for _ in range(2)] == [b"first", b"last"]


def test_a_waiting_transaction_keeps_its_watches_and_its_database(port):
    client, other = port.connect(), port.connect()
    other("copy k k db 1")
    client.pipeline("watch n", "multi", "unwatch", "incr n", "select 1", LARGE_READ)
    with waiting_for_memory(port, client, "exec"):
        other("set n 7")
    assert client.read() is None
    assert client("get n") == b"7"


def test_a_transaction_that_cannot_be_undone_waits_before_it_starts(port):
    client = port.connect()
    client.pipeline("multi", "client getname", "client setname new", LARGE_READ)
    with waiting_for_memory(port, client, "exec"):
        pass
    assert client.read() == [None, "OK", [VALUE] * 30]


@pytest.mark.slow
def test_a_script_waits_for_memory_and_takes_effect_once(port):
    client, other = port.connect(), port.connect()
    increment = "return redis.call('incr', 'n')"
    script = ("eval", "local n = redis.call('incr', 'n') redis.call(unpack(ARGV)) return n", "0", *LARGE_READ)
    with waiting_for_memory(port, client, *script):
        assert other("get n") is None
    assert client.read() == 1
    client.pipeline("multi", "incr n", ("eval", increment, "0"), script)
    with waiting_for_memory(port, client, "exec"):
        assert other("get n") == b"1"
    assert client.read() == [2, 3, 4]


def test_renaming_a_large_hash_waits_for_memory(port):
    client = port.connect()
    client.pipeline(*[("hset", "old", str(field), VALUE) for field in range(10)])
    with waiting_for_memory(port, client, "rename", "old", "new"):
        assert port.connect()("exists new") == 0
    assert client.read() == "OK"
    assert client.pipeline("hlen old", "hlen new") == [0, 10]


def test_a_reply_keeps_the_overdraft_until_it_is_sent_or_its_socket_is_full() -> None:
    budget = memory_budget.MemoryBudget[str](100)
    budget.record("other", 60)
    budget.record("first", 30)
    assert budget.try_grow("first")
    budget.record("first", 20, is_sending=True)
    assert not budget.try_grow("second")
    budget.record("first", 20)
    assert budget.try_grow("second")
