"""The most expensive valid arguments of each Redis command, for ``redis_stalls.py``.

The cases run in order on one node: earlier ones create the data that later ones read and delete.
"""

from collections.abc import Iterator, Sequence
from hashlib import sha1
from typing import NamedTuple

from kvgossip.config import KEY_BYTES_MAX, VALUE_BYTES_MAX
from kvgossip.resp.commands.pubsub import CHANNELS_MAX, PATTERNS_MAX
from kvgossip.resp.commands.transactions import QUEUED_ARGUMENTS_MAX, WATCHED_MAX
from kvgossip.resp.parser import ARGUMENTS_MAX
from kvgossip.service.keyspace.generic import COPY_ELEMENTS_MAX
from kvgossip.service.keyspace.sets import MEMBERS_MAX

Command = Sequence[str | bytes | int]

VALUE = b"v" * VALUE_BYTES_MAX
NAMES = range(ARGUMENTS_MAX - 10)
"""As many keys or members as one command takes."""
HALF = NAMES[: len(NAMES) // 2]
LARGE_FIELDS = 60
"""This many values of the maximum size almost reach the size limit of a reply."""
LONG_NAMES = [f"{number}".rjust(KEY_BYTES_MAX - 20, "a") for number in range(256)]
SLOW_PATTERN = "*" + "a?" * 250 + "b*"
"""Almost matches at every position of ``LONG_NAMES``."""
FAR_S = 4_000_000_000


class Case(NamedTuple):
    """A command, which is sent on a new connection after the commands in ``before``."""

    description: str
    command: Command
    before: Sequence[Command] = ()
    fails: bool = False
    is_cut_short: bool = False
    """True for a command that is abandoned after its first steps, because the later ones are alike."""

    @property
    def name(self) -> str:
        return str(self.command[0])


def transaction_cases() -> Iterator[Case]:
    """The largest commits. They run with a peer and a subscriber, which must be told of every row."""

    def transaction(description: str, commands: Sequence[Command]) -> Case:
        return Case(description, ["exec"], [["select", 1], ["multi"], *commands])

    limit = QUEUED_ARGUMENTS_MAX
    yield transaction("2,000 SET", [["set", f"a{n}", n] for n in range(2_000)])
    yield transaction("20,000 SET", [["set", f"s{n}", n] for n in range(limit // 3)])
    yield transaction("15,000 HSET", [["hset", f"h{n}", "f", n] for n in range(limit // 4)])
    yield transaction("30,000 INCR", [["incr", f"c{n}"] for n in range(limit // 2)])
    yield transaction("15 values of 1 MiB", [["set", f"v{n}", VALUE] for n in range(15)])
    yield transaction("SADD of 60,000 members", [["sadd", "set", *range(limit - 2)]])
    yield transaction("4 SRANDMEMBER", [["srandmember", "set", limit]] * 4)
    yield transaction("2,000 COMMAND", [["command"]] * 2_000)


def other_cases() -> Iterator[Case]:
    yield Case("the keys of the transactions", ["flushdb"], [["select", 1]], is_cut_short=True)
    for group in (_connection, _channels, _scripts, _strings, _hashes, _sets, _keys):
        yield from group()


def _repeated(*option: str | int) -> Command:
    return option * (len(NAMES) // len(option))


def _pairs() -> Command:
    return [word for name in HALF for word in (name, "v")]


def _connection() -> Iterator[Case]:
    for line in (
        "readonly",
        "readwrite",
        "select 1",
        "time",
        "role",
        "sentinel masters",
        "multi",
        "hello 3",
        "kvgossip session",
    ):
        yield Case("", line.split())
    for line in ("wait 9 1", "waitaof 1 9 1", "client list"):
        yield Case("", line.split())
    for name in ("ping", "echo"):
        yield Case("1 MiB", [name, VALUE])
    yield Case("1 MiB", ["auth", VALUE], fails=True)
    for line in ("quit", "info", "function flush", "command getkeys del"):
        yield Case("200,000 arguments", [*line.split(), *NAMES])
    yield Case("100,000 settings", ["config", "set", *[word for _ in HALF for word in ("maxmemory", 0)]])
    yield Case("long patterns", ["config", "get", *[f"{SLOW_PATTERN * 4}{n}" for n in range(13)]])
    for name in ("discard", "reset"):
        yield Case("60,000 queued commands", [name], [["multi"], *[["ping"]] * QUEUED_ARGUMENTS_MAX])
    yield Case("queuing 60,000 keys", ["discard"], [["multi"], ["del", *range(QUEUED_ARGUMENTS_MAX - 1)]])
    yield Case("200,000 keys", ["watch", *[name % WATCHED_MAX for name in NAMES]])
    yield Case("200,000 distinct keys", ["watch", *NAMES], fails=True)
    yield Case("10,000 keys", ["unwatch"], [["watch", *range(WATCHED_MAX)]])


def _channels() -> Iterator[Case]:
    channels = [name % CHANNELS_MAX for name in NAMES]
    patterns = [f"{number}{SLOW_PATTERN}" for number in range(PATTERNS_MAX)]
    for prefix, names in (("", channels), ("s", channels), ("p", patterns)):
        subscribe: Command = [f"{prefix}subscribe", *names]
        yield Case("the most names", subscribe)
        yield Case("the most names", [f"{prefix}unsubscribe", *names], [subscribe[: 1 + CHANNELS_MAX]])
    subscriptions: list[Command] = [
        ["hello", 3],
        ["psubscribe", *[f"{SLOW_PATTERN}{number}" for number in range(PATTERNS_MAX)]],
        ["subscribe", *LONG_NAMES],
        ["ssubscribe", *LONG_NAMES],
    ]
    for name in ("publish", "spublish"):
        yield Case("1 MiB, slow patterns", [name, LONG_NAMES[0], VALUE], subscriptions)
    yield Case("slow pattern", ["pubsub", "channels", SLOW_PATTERN], subscriptions)


def _scripts() -> Iterator[Case]:
    echo = b"return ARGV[1]"
    yield Case("1 MiB", ["script", "load", b"--" + VALUE[2:]], [["script", "load", echo]])
    yield Case("200,000 digests", ["script", "exists", *NAMES])
    yield Case("200,000 arguments", ["evalsha", sha1(echo).hexdigest(), 0, *NAMES])
    yield Case("4 MiB", ["evalsha_ro", sha1(echo).hexdigest(), 0, *[VALUE] * 4])
    yield Case("an endless loop", ["eval_ro", "while true do end", 0], fails=True)
    yield Case("endless writes", ["eval", "for n = 1, 1e9 do redis.call('set', n, n) end", 0], fails=True)


def _strings() -> Iterator[Case]:
    yield Case("100,000 keys", ["mset", *_pairs()], is_cut_short=True)
    yield Case("100,000 keys", ["msetnx", *_pairs()], [["select", 3]], is_cut_short=True)
    yield Case("200,000 keys", ["mget", *NAMES])
    for line in ("setnx large", "setex large 999", "psetex large 999999", "getset large", "setrange large 0"):
        yield Case("1 MiB", [*line.split(), VALUE])
    yield Case("1 MiB", ["append", "appended", VALUE])
    yield Case("1 MiB, repeated options", ["set", "large", VALUE, *_repeated("get")])
    yield Case("1 MiB, repeated options", ["getex", "large", *_repeated("persist")])
    yield Case("60 MiB", ["mget", *["large"] * LARGE_FIELDS])
    for line in ("get large", "strlen large", "getrange large 0 -1", "substr large 0 -1", "getdel appended"):
        yield Case("1 MiB", line.split())
    for line in ("incr n", "decr n", "incrby n 999", "decrby n 999", "incrbyfloat float 1e4900"):
        yield Case("", line.split())


def _hashes() -> Iterator[Case]:
    yield Case("100,000 fields", ["hset", "cut", *_pairs()], is_cut_short=True)
    yield Case("20,000 fields", ["hset", "hash", *_pairs()[:40_000]])
    for first in range(0, LARGE_FIELDS, 15):
        fields = [word for field in range(first, first + 15) for word in (b"%d" % field, VALUE)]
        yield Case("15 MiB", ["hmset", "heavy", *fields])
    yield Case("200,000 fields", ["hmget", "hash", *NAMES], is_cut_short=True)
    for name in ("hgetall", "hkeys", "hvals", "hlen"):
        yield Case("20,000 fields", [name, "hash"])
        yield Case("60 MiB", [name, "heavy"])
    for name in ("hget", "hexists", "hstrlen"):
        yield Case("1 MiB", [name, "heavy", 0])
    yield Case("1 MiB", ["hsetnx", "other", "field", VALUE])
    yield Case("", ["hincrby", "other", "n", 1])
    yield Case("", ["hincrbyfloat", "other", "float", "1e4900"])
    yield Case("800,000 samples", ["hrandfield", "hash", -800_000, "withvalues"])
    yield Case("repeated options", ["hscan", "hash", 0, *_repeated("count", 10_000)])
    yield Case("20,000 fields", ["hdel", "hash", *NAMES[:20_000]])
    yield Case("200,000 fields", ["hdel", "cut", *NAMES], is_cut_short=True)


def _sets() -> Iterator[Case]:
    yield Case("200,000 members", ["sadd", "cut set", *NAMES], is_cut_short=True)
    yield Case("100,000 members", ["sadd", "set", *HALF])
    yield Case("200,000 members", ["smismember", "set", *NAMES], is_cut_short=True)
    for line in ("sismember set 1", "scard set", "smembers set", "srandmember set 200000"):
        yield Case("100,000 members", line.split())
    yield Case("twice 100,000 members", ["sinter", "set", "set"])
    for name in ("sunion", "sdiff"):
        yield Case("100,000 members", [name, "set", "missing"])
    yield Case("20,000 members", ["sadd", "small", *range(MEMBERS_MAX)])
    for name in ("sinterstore", "sunionstore", "sdiffstore"):
        yield Case("20,000 members", [name, name, "small"])
    yield Case("20,000 members", ["spop", "small", MEMBERS_MAX])
    yield Case("repeated options", ["sintercard", 1, "small", *_repeated("limit", 0)])
    yield Case("slow pattern", ["sscan", "long", 0, "match", SLOW_PATTERN], [["sadd", "long", *LONG_NAMES]])
    yield Case("200,000 members", ["srem", "long", *NAMES], is_cut_short=True)


def _keys() -> Iterator[Case]:
    for name in ("exists", "touch"):
        yield Case("200,000 keys", [name, *NAMES], is_cut_short=True)
    for line in ("type", "ttl", "pttl", "expiretime", "pexpiretime", "object encoding", "memory usage"):
        yield Case("20,000 deleted fields", [*line.split(), "hash"])
    for name, time in (
        ("expire", FAR_S),
        ("pexpire", FAR_S),
        ("expireat", FAR_S),
        ("pexpireat", FAR_S * 999),
    ):
        yield Case("repeated options", [name, "set", time, *_repeated("lt")])
    yield Case("100,000 members", ["persist", "set"])
    yield Case("slow pattern", ["keys", SLOW_PATTERN], [["set", name, "v"] for name in LONG_NAMES])
    yield Case("slow pattern", ["scan", 0, "match", "a" + SLOW_PATTERN])
    yield Case("20,000 keys", ["keys", "*"], [["mset", *_pairs()[:40_000]]])
    for line in ("dbsize", "randomkey", "info"):
        yield Case("20,000 keys", [line])
    yield Case("60 MiB, repeated options", ["copy", "heavy", "copy", *_repeated("db", 0)])
    yield Case("10,000 members", ["rename", "a", "b"], [["sadd", "a", *range(COPY_ELEMENTS_MAX)]])
    yield Case("10,000 members", ["renamenx", "b", "c"])
    yield Case("10,000 members", ["move", "c", 2])
    yield Case("200,000 keys", ["del", *NAMES], is_cut_short=True)
    yield Case("60 MiB", ["unlink", "heavy"])
    yield Case("all keys", ["flushall"], is_cut_short=True)
