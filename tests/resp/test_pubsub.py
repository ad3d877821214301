"""PUBLISH and subscriptions on real nodes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from kvgossip.errors import StoreError
from tests.resp.port import TOKEN, cluster, encode, partition, redis_port
from tests.waiting import until


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """Keep a busy machine from running into the timeouts."""
    monkeypatch.setattr("kvgossip.replica.pubsub.stream.UNRESPONSIVE_MS", 30_000)
    monkeypatch.setattr("kvgossip.runtime.streams.pubsub.PAUSE_S_MAX", 30)
    monkeypatch.setattr("kvgossip.resp.broker.WRITES_WAIT_S", 30)


def test_a_confirmed_subscription_is_counted_and_served_by_another_node():
    with cluster(2) as ports:
        publisher, subscriber = (port.connect() for port in ports)
        for number in range(20):
            channel = b"\xff%d" % number
            subscriber("subscribe", channel)
            assert publisher("publish", channel, "") == 1
            assert subscriber.read() == [b"message", channel, b""]
            assert publisher("pubsub channels") == [channel]
            subscriber("unsubscribe")
            assert publisher("pubsub numsub", channel) == [channel, 0]
        subscriber.pipeline("psubscribe n*", "ssubscribe news")
        assert publisher.pipeline("spublish news 1", "publish news 2", "pubsub numpat") == [1, 1, 1]
        assert subscriber.read() == [b"smessage", b"news", b"1"]
        assert subscriber.read() == [b"pmessage", b"n*", b"news", b"2"]
        subscriber.close()
        until(lambda: publisher("publish news 3") == 0, "the subscriber is gone")


@pytest.mark.slow
def test_a_script_publishes_to_another_node():
    with cluster(2) as ports:
        publisher, subscriber = (port.connect() for port in ports)
        subscriber("subscribe news")
        assert publisher("eval", "return redis.call('publish', 'news', ARGV[1])", 0, "hello") == 1
        assert subscriber.read() == [b"message", b"news", b"hello"]


def test_many_channels_in_one_command_are_confirmed_in_order_and_announced():
    names = [b"%d" % number for number in range(1, 601)]
    with cluster(2) as ports:
        observer, subscriber = (port.connect() for port in ports)
        confirmations = [subscriber("subscribe", *names), *[subscriber.read() for _ in names[1:]]]
        assert confirmations == [[b"subscribe", name, int(name)] for name in names]
        assert set(observer("pubsub channels")) == set(names)
        subscriber("unsubscribe")
        assert observer("pubsub channels") == []


def test_a_subscriber_can_read_what_was_written_before_the_message():
    with cluster(2) as ports:
        publisher, subscriber, reader = ports[0].connect(), ports[1].connect(), ports[1].connect()
        subscriber("subscribe changed")
        for number in range(20):
            value = b"%d" % number * (1 if number % 2 else 200_000)
            assert publisher.pipeline("multi", "publish changed k", ("set", "k", value), "exec")[3] == [
                1,
                "OK",
            ]
            assert reader("get", subscriber.read()[2]) == value


@pytest.mark.slow
def test_a_burst_larger_than_the_queues_arrives_complete_and_in_order(monkeypatch):
    monkeypatch.setattr("kvgossip.runtime.node.read_memory_limit", lambda: 64 << 20)
    payloads = [b"%04d" % number * (1 if number % 500 else 1 << 18) for number in range(5_000)]
    payloads += [bytes(1 << 20)] * 8
    with cluster(2) as ports, ThreadPoolExecutor(1) as pool:
        ports[1].listener._connections.memory.bytes_max = 64 << 20  # the subscriber may fall behind
        publisher, subscriber = (port.connect() for port in ports)
        subscriber("subscribe news")
        counts = pool.submit(publisher.pipeline, *[("publish", "news", payload) for payload in payloads])
        assert all(subscriber.read()[2] == payload for payload in payloads)
        assert set(counts.result()) == {1}


@pytest.mark.slow
def test_order_holds_when_a_link_fails_over_to_a_relay_and_back():
    with cluster(3) as (hub, first, second):
        publisher, subscriber = first.connect(), second.connect()
        subscriber("subscribe news")
        partition(first, [second])
        for number in range(200):
            publisher.pipeline(*[f"publish news {number}-{index}" for index in range(3)])
            if number == 20:
                first.http.call("DELETE", "/v1/faults")
            assert [subscriber.read()[2] for _ in range(3)] == [b"%d-%d" % (number, i) for i in range(3)]
        assert hub.connect()("pubsub numsub news") == [b"news", 1]


@pytest.mark.slow
def test_messages_of_an_inner_node_pass_through_its_border():
    async def is_inner(node):
        return node.replica.members(node.now())[0].member.is_inner

    with cluster(5, zones="aaaab") as (*zone, far):
        until(lambda: sum(port.run(is_inner(port.node)) for port in zone) == 1, "one node is inner")
        (inner,) = (port for port in zone if port.run(is_inner(port.node)))
        partition(inner, [far])
        for source, target in ((inner, far), (far, inner)):
            publisher, subscriber = source.connect(), target.connect()
            subscriber("subscribe", target.port)
            assert publisher("publish", target.port, "news") == 1
            assert subscriber.read()[2] == b"news"
        assert inner.node.counters()["forwarded_messages_received"]


def test_a_message_does_not_overtake_the_confirmation_of_its_subscription():
    with cluster(2) as ports:
        publisher, subscriber = ports[0].connect(), ports[0].connect()
        partition(ports[0], ports[1:])
        subscriber.sock.sendall(encode("subscribe", "a") + encode("subscribe", "b"))
        until(lambda: publisher("publish b early") == 1, "both wait for the peer together")
        ports[0].http.call("DELETE", "/v1/faults")
        assert [subscriber.read()[2] for _ in range(3)] == [1, 2, b"early"]


def test_a_transaction_that_is_discarded_or_not_stored_publishes_nothing(monkeypatch):
    def fail(*_):
        raise StoreError("the disk has failed")

    with redis_port() as port:
        publisher, subscriber = port.connect(), port.connect()
        subscriber("subscribe news")
        publisher.pipeline("multi", "publish news discarded", "discard")
        with monkeypatch.context() as patch:
            patch.setattr("kvgossip.store.memory.MemoryStore.write", fail)
            assert "disk" in publisher.pipeline("multi", "set k 1", "publish news lost", "exec")[3]
        publisher("publish news last")
        assert subscriber.read()[2] == b"last"


def test_a_subscriber_that_does_not_read_is_disconnected_and_counted(monkeypatch):
    monkeypatch.setattr("kvgossip.resp.connection.UNREAD_MESSAGES_BYTES_MAX", 1 << 20)
    with redis_port() as port:
        publisher, slow, fast = port.connect(), port.connect(), port.connect()
        assert slow("subscribe news") == fast("subscribe news")
        for _ in range(60):
            count = publisher("publish news", bytes(1 << 19))
            assert len(fast.read()[2]) == 1 << 19
        assert count == 1
        assert (
            b'kvgossip_pubsub_dropped_total{reason="slow-subscriber"} 1.0' in port.http.get("/metrics").body
        )


def test_publish_fails_beyond_its_limits(monkeypatch):
    monkeypatch.setattr("kvgossip.runtime.node.read_memory_limit", lambda: 64 << 20)
    with redis_port() as port:
        client = port.connect()
        assert "limited to 2048 bytes" in client("publish", "c" * 2_049, "x")
        publish = ("publish", "a", bytes(1 << 20))
        *accepted, rejected = client.pipeline("multi", publish, publish, publish, "exec")[4]
        assert accepted == [0, 0]
        assert rejected.startswith("OOM 3 MiB")
        until(lambda: client(*publish) == 0, "the queue has room again")


def test_permissions_apply_to_channel_names(accounts):
    with redis_port(accounts=accounts) as port:
        root, app, other = port.connect(), port.connect(), port.connect()
        for client in (root, other):
            client("auth root pw")
        app("auth", TOKEN)
        other("subscribe secret")
        assert app("publish flags/a 1") == "NOPERM this account lacks the permission: write flags/a"
        assert app("publish __keyevent@0__:del k").startswith("NOPERM")
        assert app.pipeline("multi", "set app/a 1", "publish secret 1", "exec")[3].startswith("EXECABORT")
        assert app.pipeline("publish app/a 1", "pubsub channels", "pubsub numsub secret") == [
            0,
            [],
            [b"secret", 0],
        ]
        app("psubscribe *")
        root.pipeline("publish secret 1", "publish flags/a 2")
        assert app.read() == [b"pmessage", b"*", b"flags/a", b"2"]


@pytest.mark.parametrize("command", [b"subscribe", b"psubscribe", b"ssubscribe"])
def test_a_forbidden_channel_can_be_subscribed_to_but_stays_silent(accounts, command):
    with redis_port(accounts=accounts) as port:
        root, app = port.connect(), port.connect()
        root("auth root pw")
        app("auth", TOKEN)
        assert app.pipeline((command, "secret")) == [[command, b"secret", 1]]
        app("subscribe app/news")
        root.pipeline("publish secret 1", "spublish secret 1", "publish app/news 2")
        assert app.read() == [b"message", b"app/news", b"2"]


def test_a_forbidden_channel_does_not_cost_a_subscriber_its_notifications(accounts):
    with redis_port(accounts=accounts) as port:
        root, app = port.connect(), port.connect()
        root("auth root pw")
        app("auth", TOKEN)
        assert app("subscribe secret __keyevent@0__:set") == [b"subscribe", b"secret", 1]
        app.read()
        assert app("psubscribe s*") == [b"psubscribe", b"s*", 3]
        app("subscribe app/news")
        root.pipeline("publish secret 1", "publish app/news 2")
        assert app.read() == [b"message", b"app/news", b"2"]
        root("set app/a 1")
        assert app.read() == [b"message", b"__keyevent@0__:set", b"app/a"]


@pytest.mark.parametrize("switch", ["CONFIG SET", "setting"])
def test_a_pattern_that_does_not_name_the_key_channels_gets_events_only_on_request(switch):
    wildcards = [b"*", b"*:k", b"_*", b"__*", b"?*", b"[_]*", b"*key*"]
    with redis_port(redis_wildcard_events=switch == "setting") as port:
        client, relay, mixed = port.connect(), port.connect(), port.connect()
        relay.pipeline(*(("psubscribe", pattern) for pattern in wildcards))
        if switch == "CONFIG SET":
            mixed.pipeline("psubscribe *", "psubscribe *__keyspace@0__:*")
            client("set old 1")
            assert mixed.read() == [b"pmessage", b"*__keyspace@0__:*", b"__keyspace@0__:old", b"set"]
            client("publish news 1")
            assert [subscriber.read()[2] for subscriber in (mixed, relay, relay)] == [b"news"] * 3
            client.pipeline("config set notify-keyspace-events K$", "set k 1")
        else:
            client("set k 1")
        assert [relay.read()[1:3] for _ in wildcards] == [[name, b"__keyspace@0__:k"] for name in wildcards]
