"""The server commands that client libraries and tools rely on: CONFIG, COMMAND, TIME and FUNCTION."""

import re
from time import time_ns

from kvgossip.model.database_names import DATABASE_COUNT
from kvgossip.resp.arguments import compile_glob
from kvgossip.resp.client_state import (
    EVAL_COMMANDS,
    KEY_COUNT_POSITIONS,
    CommandMode,
    CommandTable,
    RedisClient,
    RedisCommand,
    wrong_arity,
)
from kvgossip.resp.commands.pubsub import set_event_flags
from kvgossip.resp.replies import OK, CommandError, Reply, format_argument, status
from kvgossip.resp.unsupported import unknown_subcommand
from kvgossip.service.keyspace.keyspace import Steps

COMMANDS = CommandTable()
_EVENTS = b"notify-keyspace-events"
_ZONE = b"availability-zone"
_ZERO_SIZE = re.compile(rb"0(?:[kmg]b?|b)?")
_FIXED_SETTINGS = {
    b"databases": b"%d" % DATABASE_COUNT,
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


@COMMANDS.add("time", 1, CommandMode.NO_DATA)
def time_(client: RedisClient) -> Reply:
    microseconds = time_ns() // 1_000 + 1_000 * client.node.replica.wall_clock.offsets.correction_ms
    return [b"%d" % part for part in divmod(microseconds, 1_000_000)]


@COMMANDS.add("function", -2, CommandMode.NO_DATA)
def function(client: RedisClient, subcommand: bytes, *_: bytes) -> Reply:
    """Functions are not supported, so LIST returns nothing and FLUSH does nothing."""
    if subcommand.lower() not in (b"flush", b"list"):
        raise unknown_subcommand(client, "function", subcommand)
    return OK if subcommand.lower() == b"flush" else []


@COMMANDS.add("config", -2, CommandMode.NO_DATA)
def config(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Steps[Reply]:
    match subcommand.lower():
        case b"get" if 0 < len(arguments) <= len(_FIXED_SETTINGS):
            settings = {
                **_fixed_settings(client),
                _EVENTS: client.server.notification_flags,
                _ZONE: client.server.zone,
            }
            matchers = []
            for argument in arguments:
                matchers.append(compile_glob(argument.lower()))
                client.keyspace.cost += len(argument)
                yield
            return {
                name: value for name, value in settings.items() if any(matches(name) for matches in matchers)
            }
        case b"set" if arguments and len(arguments) % 2 == 0:
            yield from _configure(
                client, dict(zip(map(bytes.lower, arguments[::2]), arguments[1::2], strict=True))
            )
            return OK
        case b"get" | b"set":
            raise wrong_arity(f"config|{subcommand.lower().decode()}")
        case b"resetstat":
            client.server.expired_count = 0  # the other counters are metrics, which must not decrease
            return OK
    raise unknown_subcommand(client, "config", subcommand)


@COMMANDS.add("command", -1, CommandMode.NO_DATA)
def command_(client: RedisClient, subcommand: bytes = b"info", *arguments: bytes) -> Reply:
    commands = client.server.commands
    match subcommand.lower():
        case b"info" if len(arguments) <= 10 * len(commands):
            return [_describe(commands.get(argument.lower())) for argument in arguments or commands]
        case b"count":
            return len(commands)
        case b"list" if not arguments:
            return list(commands)
        case b"docs":
            return {}
        case b"getkeys" if arguments:
            command = commands.get(arguments[0].lower())
            if command is None:
                raise CommandError("ERR Invalid command specified")
            keys = command.keys_in(arguments)
            if not keys and command.name not in EVAL_COMMANDS:
                raise CommandError("ERR The command has no key arguments")
            return list(keys)
    raise unknown_subcommand(client, "command", subcommand)


def _fixed_settings(client: RedisClient) -> dict[bytes, bytes]:
    return {**_FIXED_SETTINGS, b"appendonly": b"no" if client.node.settings.data_dir is None else b"yes"}


def _configure(client: RedisClient, settings: dict[bytes, bytes]) -> Steps[None]:
    """Apply all settings or none. A fixed setting can be set only to the value that it has."""
    fixed = _fixed_settings(client)
    for name, value in settings.items():
        if name in (_EVENTS, _ZONE):
            continue
        if name not in fixed:
            raise CommandError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{format_argument(name)}'"
            )
        if fixed[name] != (b"0" if _ZERO_SIZE.fullmatch(value.lower()) else value.lower()):
            raise CommandError(
                f"ERR CONFIG SET failed: {name.decode()} is always '{fixed[name].decode()}' on this kvgossip"
                " node; remove the setting"
            )
    if _ZONE in settings and not client.keyspace.caller.permit.permissions.may_operate:
        raise CommandError("NOPERM this account lacks the permission: operate")
    if _EVENTS in settings:
        yield from set_event_flags(client, settings[_EVENTS])
    client.server.zone = settings.get(_ZONE, client.server.zone)


def _describe(command: RedisCommand | None) -> Reply:
    """Build a COMMAND INFO entry. ACL categories, tips, key specifications and subcommands are empty."""
    if command is None:
        return None
    flags = [status(command.mode.value)]
    if command.name in KEY_COUNT_POSITIONS:
        flags.append(status("movablekeys"))
    return [command.name.encode(), command.arity, flags, *command.keys, [], [], [], []]
