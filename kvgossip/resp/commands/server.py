"""Commands about the server, as far as clients and tools ask for them: INFO, CONFIG, COMMAND and the like."""

import re
import sys
from time import time_ns

from kvgossip.resp.arguments import matcher
from kvgossip.resp.client_state import Client, Command, Commands, Mode, unknown_subcommand, wrong_arity
from kvgossip.resp.commands.notifications import parse_event_flags
from kvgossip.resp.replies import OK, CommandError, Reply, shown, status, verbatim
from kvgossip.service.completeness import can_report_absence
from kvgossip.service.keyspace import listing
from kvgossip.service.keyspace.keyspace import Steps
from kvgossip.service.version_check import RELEASE

COMMANDS = Commands()
REDIS_VERSION = "7.2.4"
"""Clients choose their commands by it. This is the version whose replies the commands follow."""
EXACT_KEYS_MAX = 500
"""Some clients send INFO whenever they connect. So with more keys than this, it reports the last count."""
_EVENTS = b"notify-keyspace-events"
_ZONE = b"availability-zone"
_SIZE = re.compile(rb"[0-9]{1,20}(?:[kmg]b?|b)?", re.IGNORECASE)
_FIXED = {
    b"databases": b"1",
    b"save": b"",
    b"maxmemory": b"0",
    b"maxmemory-policy": b"noeviction",
    b"appendfsync": b"always",
    b"cluster-enabled": b"no",
    **{
        b"%b-max-%b-%b" % (kind, encoding, limit): b"0"
        for kind, encoding in ((b"hash", b"listpack"), (b"hash", b"ziplist"), (b"set", b"listpack"))
        for limit in (b"entries", b"value")
    },
    b"set-max-intset-entries": b"0",
}
_IGNORED = [matcher(pattern) for pattern in (b"save", b"appendonly", b"maxmemory*", b"*-max-*")]
"""Settings that may be set, and change nothing."""


@COMMANDS.add("time", 1, Mode.PLAIN)
def time_(client: Client) -> Reply:
    microseconds = time_ns() // 1_000 + 1_000 * client.node.replica.clock_correction_ms
    return [b"%d" % part for part in divmod(microseconds, 1_000_000)]


@COMMANDS.add("function", -2, Mode.PLAIN)
def function(_: Client, subcommand: bytes, *__: bytes) -> Reply:
    """There are none, so there are none to list or to remove."""
    if subcommand.lower() not in (b"flush", b"list"):
        raise unknown_subcommand("function", subcommand)
    return OK if subcommand.lower() == b"flush" else []


@COMMANDS.add("info", -1, Mode.PLAIN)
def info(client: Client, *asked: bytes) -> Steps[Reply]:
    node, measures, wanted = client.node, client.node.measures, {word.lower() for word in asked}
    is_all = not wanted or not wanted.isdisjoint((b"all", b"default", b"everything"))
    key_count = 0
    if node.is_ready and can_report_absence(client.keyspace.caller) and (is_all or b"keyspace" in wanted):
        key_count = yield from listing.estimate_names(client.keyspace, EXACT_KEYS_MAX)
    sections: dict[str, dict[str, object]] = {
        "Server": {
            "redis_version": REDIS_VERSION,
            "server_name": "kvgossip",
            "kvgossip_version": RELEASE,
            "redis_mode": "standalone",
            "arch_bits": sys.maxsize.bit_length() + 1,
            "tcp_port": client.local_address[1],
            "uptime_in_seconds": (node.now().monotonic_ms - node.created_ms) // 1_000,
        },
        "Clients": {
            "connected_clients": len(client.port.clients),
            "pubsub_clients": client.port.subscriber_count,
        },
        "Memory": {"maxmemory": 0, "maxmemory_policy": "noeviction"},
        "Persistence": {
            "loading": int(not node.is_ready),
            "aof_enabled": int(node.settings.data_dir is not None),
        },
        "Stats": {
            "total_connections_received": measures.redis_connections["accepted"],
            "total_commands_processed": measures.redis_commands.total(),
            "total_error_replies": measures.redis_errors.total(),
            "rejected_connections": measures.redis_connections["rejected"],
            "expired_keys": client.port.expired_count,
            "evicted_keys": 0,
            "nx_writes_lost": node.nx_conflicts.lost_count,
        },
        "Replication": {"role": "master", "connected_slaves": 0},
        "Cluster": {"cluster_enabled": 0},
        "Keyspace": {"db0": f"keys={key_count}"} if key_count else {},
    }
    texts = [
        f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        for title, fields in sections.items()
        if is_all or title.lower().encode() in wanted
    ]
    return verbatim("\r\n".join(texts))


@COMMANDS.add("config", -2, Mode.PLAIN)
def config(client: Client, subcommand: bytes, *words: bytes) -> Reply:
    match subcommand.lower():
        case b"get" if 0 < len(words) <= len(_FIXED):
            appendonly = b"no" if client.node.settings.data_dir is None else b"yes"
            settings = {
                **_FIXED,
                b"appendonly": appendonly,
                _EVENTS: client.port.notified,
                _ZONE: client.port.zone,
            }
            matchers = [matcher(word.lower()) for word in words]
            return {name: value for name, value in settings.items() if any(one(name) for one in matchers)}
        case b"set" if words and len(words) % 2 == 0:
            _configure(client, dict(zip(map(bytes.lower, words[::2]), words[1::2], strict=True)))
            return OK
        case b"get" | b"set":
            raise wrong_arity(f"config|{subcommand.lower().decode()}")
        case b"resetstat":
            client.port.expired_count = 0  # the other counters are also metrics, which must not go back
            return OK
    raise unknown_subcommand("config", subcommand)


@COMMANDS.add("command", -1, Mode.PLAIN)
def command_(client: Client, subcommand: bytes = b"info", *words: bytes) -> Reply:
    commands = client.port.commands
    match subcommand.lower():
        case b"info" if len(words) <= 10 * len(commands):
            return [_describe(commands.get(word.lower())) for word in words or commands]
        case b"count":
            return len(commands)
        case b"list" if not words:
            return list(commands)
        case b"docs":
            return {}
        case b"getkeys" if words:
            if words[0].lower() not in commands:
                raise CommandError("ERR Invalid command specified")
            if not (keys := commands[words[0].lower()].keys_in(words)):
                raise CommandError("ERR The command has no key arguments")
            return list(keys)
    raise unknown_subcommand("command", subcommand)


def _configure(client: Client, settings: dict[bytes, bytes]) -> None:
    for name in settings:
        if name not in (_EVENTS, _ZONE) and not any(is_ignored(name) for is_ignored in _IGNORED):
            raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{shown(name)}'")
    if not _SIZE.fullmatch(settings.get(b"maxmemory", b"0")):
        raise CommandError("ERR CONFIG SET failed: maxmemory must be a size such as 100mb, and has no effect")
    if _ZONE in settings:
        if not client.keyspace.caller.permit.rights.may_operate:
            raise CommandError("NOPERM this account lacks the permission: operate")
        client.port.zone = settings[_ZONE]
    if _EVENTS in settings:  # an application must not be able to silence the notifications of others
        may_remove = client.keyspace.caller.permit.rights.may_operate
        client.port.notified = parse_event_flags(
            settings[_EVENTS] + (b"" if may_remove else client.port.notified)
        )


def _describe(command: Command | None) -> Reply:
    if command is None:
        return None
    return [command.name.encode(), command.arity, [status(command.mode.value)], *command.keys, [], [], [], []]
