"""Random commands get the same replies from kvgossip and from redis-server."""

import socket
from contextlib import closing
from hashlib import sha1
from random import Random

import pytest

from tests.resp.port import Client, Error, Members, cluster, redis_port
from tests.suites import cases, slow
from tests.tools.data.redis_server import running_redis

FAR_S = 4_000_000_000
OPERANDS = {
    "K": (b"a", b"b", b"a\0", b"a\xc3", "aü".encode(), b"@kvgossip-db/1/a"),
    "B": (0, 0, 1, 1, 15, 16, -1),
    "V": (b"", b"x", b"7", b"-3", b"0", b"007", b" 1", b"+1", b"1.5", b"\r\n\xff\0"),
    "F": (b"f", b"g", b"", b"\xff\0", "\ufffdbase64:_wA=".encode()),
    "N": (0, 1, -1, 2, 5, -7, 100, "x", "1.0"),
    "D": ("0.5", "-2.25", "3", "1e2", "x", "inf"),
    "T": (FAR_S, FAR_S + 1, FAR_S + 9, 1, 0, -1, "x"),
    "S": (10**7, 0, -5, 2**63 - 1),
    "C": ("nx", "xx", "gt", "lt", "no"),
    "L": (
        "return redis.pcall('get', KEYS[1])",
        "return {redis.pcall('incrby', KEYS[1], ARGV[1]), redis.call('type', KEYS[1])}",
        "if redis.pcall('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
        "redis.pcall('hset', KEYS[1], 'f', ARGV[1]) return redis.pcall('hmget', KEYS[1], 'f', 'g')",
    ),
    "H": (sha1(b"return redis.pcall('get', KEYS[1])").hexdigest(), "0" * 40),
    "O": ("nx", "xx", "get", "keepttl", "persist", "no"),
    "P": ("*", "a*", "?", "[a-b]", "[^a]*", "*b", "\\a", "[", "f", "[b-a]?", b"a\0*", b"a\xc3*", "@*"),
}
TEMPLATES = """
    get K; set K V; set K V; set K V O; set K V O O; set K V exat T; set K V exat T O; setnx K V;
    getset K V; getdel K; getex K; getex K O; getex K exat T; mget K K; mset K V K V; mset K V K;
    msetnx K V K V; strlen K; append K V; getrange K N N; substr K N N; setrange K N V; incr K; decr K;
    incrby K N; decrby K N; incrbyfloat K D; del K; del K K; unlink K; exists K K; touch K; type K;
    expireat K T; expireat K T C; expireat K T C C; persist K; expiretime K; pexpiretime K; keys P; dbsize;
    rename K K; renamenx K K; copy K K; copy K K replace; scan 0 match P count 100;
    scan 0 type hash count 100; ping; echo V; get; nothing N; hset K F V; hset K F V F V; hset K F V F;
    hmset K F V; hsetnx K F V; hget K F; hmget K F F; hgetall K; hdel K F F; hexists K F; hlen K; hkeys K;
    hvals K; hstrlen K F; hincrby K F N; hscan K 0 match P; hrandfield K 9; hincrbyfloat K F 0.5; sadd K F;
    sadd K F F; srem K F F; smembers K; sismember K F; smismember K F F; scard K; sscan K 0;
    srandmember K 9; sinter K K; sunion K K; sdiff K K K; sintercard 2 K K limit N; multi; multi; exec;
    exec; exec; discard;
    spop K 9; spop K 0; spop K -1; spop K x; sunionstore K K K; sinterstore K K K; sdiffstore K K K; role;
    select B; move K B; copy K K db B; copy K K db B replace; flushdb;
    eval L 1 K V; eval_ro return N K; evalsha H 1 K; evalsha_ro H 1 K; script load L; script exists H H;
    script flush;
"""
TEMPLATES = [one.split() for one in TEMPLATES.replace("\n", ";").split(";") if one.strip()]
TIMED = [one.split() for one in ("setex K S V", "set K V ex S", "expire K S", "getex K ex S", "psetex K S V")]
UNORDERED = {"keys", "hkeys", "hvals", "hrandfield", "smembers", "srandmember", "sinter", "sunion", "sdiff"}
UNORDERED |= {"spop"}


@pytest.fixture(scope="module")
def reference(tmp_path_factory):
    with running_redis(tmp_path_factory.mktemp("redis")) as port:
        client = Client(socket.create_connection(("127.0.0.1", port)))
        yield client
        client.close()


def random_commands(rng):
    """Generate a command. A relative TTL is checked for presence, and then replaced by an absolute one."""
    is_timed = rng.random() < 0.04
    words = [rng.choice(OPERANDS.get(word, (word,))) for word in rng.choice(TIMED if is_timed else TEMPLATES)]
    if words == ["dbsize"]:  # Redis counts an expired key until something reads it
        return [["exists", *OPERANDS["K"]], words]
    return [words, ["ttl", words[1]], ["expireat", words[1], FAR_S, "xx"]] if is_timed else [words]


def comparable(name, reply):
    if isinstance(reply, Error) or reply in ("QUEUED", None):
        return type(reply), reply
    if name == "ttl":
        return min(reply, 0)
    if name in ("scan", "sscan", "hscan"):
        return reply[0], comparable("hgetall" if name == "hscan" else "keys", reply[1])
    if name == "hgetall" and isinstance(reply, list):
        return sorted(zip(reply[::2], reply[1::2], strict=True))
    return type(reply), sorted(reply) if name in UNORDERED or isinstance(reply, Members) else reply


def compare(reference, seed, count):
    rng, queued, is_open = Random(seed), [], False

    def is_nested(name):
        """A nested MULTI aborts the transaction in Valkey and here, but not in Redis."""
        nonlocal is_open
        was_open, is_open = is_open, name == "multi" or (is_open and name not in ("exec", "discard"))
        return was_open and name == "multi"

    with redis_port(redis_flush=True) as port:
        ours = port.connect()
        reference.pipeline("reset", "flushall", "script flush")
        for client in (ours, reference):
            client("hello", 2 + seed % 2)
        for _ in range(count):
            commands = [command for _ in range(rng.choice((1, 1, 4, 12))) for command in random_commands(rng)]
            commands = [item for item in commands if not is_nested(item[0])]
            replies = zip(commands, ours.pipeline(*commands), reference.pipeline(*commands), strict=True)
            for command, actual, expected in replies:
                cases = [(command[0], actual, expected)]
                if expected == "QUEUED":
                    queued.append(command[0])
                elif command[0] == "multi" and expected == "OK":
                    queued = []
                elif command[0] == "exec" and isinstance(expected, list):
                    assert isinstance(actual, list), (seed, queued, actual)
                    cases = list(zip(queued, actual, expected, strict=True))
                for name, item, reference_item in cases:
                    assert comparable(name, item) == comparable(name, reference_item), (
                        seed,
                        name,
                        command,
                        commands,
                    )


@pytest.mark.slow
@cases("seed", [0, *map(slow, range(1, 30))], ci=2)
def test_the_replies_equal_those_of_redis(reference, seed):
    compare(reference, seed, 400)


PUBSUB_TEMPLATES = (
    "subscribe K K; ssubscribe K; psubscribe a*; unsubscribe K K; sunsubscribe K; punsubscribe a*; get K;"
    " publish K V; publish K V; spublish K V; publish K; pubsub numsub K K; pubsub shardnumsub K;"
    " pubsub numpat; pubsub channels K; pubsub shardchannels K"
)


def pubsub_transcript(publisher, subscriber, protocol):
    rng, transcript = Random(protocol), []
    subscriber("hello", protocol)
    subscriber("subscribe end")
    for template in rng.choices(PUBSUB_TEMPLATES.split(";"), k=300):
        words = [rng.choice(OPERANDS.get(word, (word,))) for word in template.split()]
        if "pub" in words[0]:
            transcript += publisher.pipeline(*rng.choice(([words], ["multi", words, "exec"])))
        else:
            transcript += subscriber.pipeline(words)
        publisher("publish end now")
        transcript += iter(subscriber.read, [b"message", b"end", b"now"])
    subscriber("reset")
    return transcript


@pytest.mark.slow
@cases("protocol", [2, 3], quick=1)
def test_pubsub_across_two_nodes_equals_that_of_one_redis(reference, protocol, monkeypatch):
    monkeypatch.setattr("kvgossip.replica.pubsub.stream.UNRESPONSIVE_MS", 30_000)
    reference.pipeline("reset", "flushall")
    with closing(Client(socket.create_connection(reference.sock.getpeername()))) as subscriber:
        expected = pubsub_transcript(reference, subscriber, protocol)
    with cluster(2) as ports:
        assert pubsub_transcript(ports[0].connect(), ports[1].connect(), protocol) == expected


def test_a_string_deletes_the_hash_that_it_replaces():
    """No reply shows this until the string expires, so the comparison cannot find it."""
    with redis_port() as port:
        port.connect().pipeline("hset a f 1", "hset b f 1", "set a x")
        assert [port.http.get(f"/v1/map/{name}?field=f").status for name in "ab"] == [404, 200]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "mutant"),
    [
        ("kvgossip.replica.reads.staged_store.StagedStore.track", lambda *_: None),
        ("kvgossip.runtime.read_cache.ReadCache.invalidate", lambda *_: None),
        ("kvgossip.service.keyspace.collections.delete_collections", lambda *_: ()),
    ],
)
def test_that_comparison_catches_a_wrong_server(reference, monkeypatch, name, mutant):
    monkeypatch.setattr(name, mutant)
    with pytest.raises(AssertionError, match="assert"):  # noqa: PT012
        for seed in range(20):
            compare(reference, seed, 1_000)
