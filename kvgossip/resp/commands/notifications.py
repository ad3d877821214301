"""Subscriptions. Only the channels of keyspace notifications carry messages, since there is no PUBLISH."""

import asyncio
from functools import partial

from kvgossip.errors import KvGossipError
from kvgossip.resp.arguments import PATTERN_BYTES_MAX, literal_prefix, matcher
from kvgossip.resp.client_state import Client, Commands, Mode, unknown_subcommand
from kvgossip.resp.replies import CommandError, Pushes, Reply, encode, error_text
from kvgossip.service.keyspace.events import KeyEvents

COMMANDS = Commands()
CHANNELS_MAX = 10_000
PATTERNS_MAX = 256
PUSHED_TOGETHER = 64
_CHANNEL_PREFIX = b"__key"
_ALL_CLASSES = b"g$lshzxetd"
_CLASS_OF = {"set": b"$", "hset": b"h", "hdel": b"h", "sadd": b"s", "srem": b"s", "expired": b"x"}


def parse_event_flags(text: bytes) -> bytes:
    """Return a value of ``notify-keyspace-events`` in the form in which Redis reports it."""
    flags = set(text.replace(b"A", _ALL_CLASSES))
    if not flags <= set(_ALL_CLASSES + b"KEmn"):
        raise CommandError("ERR Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    classes = b"A" if flags >= set(_ALL_CLASSES) else bytes(flag for flag in _ALL_CLASSES if flag in flags)
    return classes + bytes(flag for flag in b"nKEm" if flag in flags)


async def _subscribe(command: bytes, client: Client, *names: bytes) -> Reply:
    """The confirmation is sent only once every later change will be reported."""
    is_pattern = command == b"psubscribe"
    held, limit = (client.patterns, PATTERNS_MAX) if is_pattern else (client.channels, CHANNELS_MAX)
    if len(held.keys() | names) > limit or max(map(len, names)) > PATTERN_BYTES_MAX:
        raise CommandError(
            f"ERR a connection can have at most {CHANNELS_MAX} channels and {PATTERNS_MAX} patterns, each of"
            f" at most {PATTERN_BYTES_MAX} bytes"
        )
    matchers = {}
    for name in names if is_pattern else ():
        await client.node.streams.turns.take()
        matchers[name] = matcher(name)
    starts = [literal_prefix(name) if is_pattern else name + b"\0" for name in names]
    if client.notifier is None and any(
        _CHANNEL_PREFIX.startswith(one[: len(_CHANNEL_PREFIX)]) for one in starts
    ):
        await _start_notifier(client)
    pushes = Pushes()
    for name in names:
        if is_pattern:
            client.patterns[name] = matchers[name]
        else:
            client.channels[name] = None
        pushes.append([command, name, client.subscription_count])
    return pushes


async def _unsubscribe(command: bytes, client: Client, *names: bytes) -> Reply:
    held, pushes = client.patterns if command == b"punsubscribe" else client.channels, Pushes()
    for name in names or list(held):
        held.pop(name, None)
        pushes.append([command, name, client.subscription_count])
    if not client.subscription_count:
        client.stop_notifier()
    return pushes or Pushes([[command, None, client.subscription_count]])


for _name in ("subscribe", "psubscribe"):
    COMMANDS.add(_name, -2, Mode.WAIT)(partial(_subscribe, _name.encode()))
for _name in ("unsubscribe", "punsubscribe"):
    COMMANDS.add(_name, -1, Mode.WAIT)(partial(_unsubscribe, _name.encode()))


@COMMANDS.add("pubsub", -2, Mode.PLAIN)
def pubsub(client: Client, subcommand: bytes, *words: bytes) -> Reply:
    """The channels of other clients name keys, so only an account that may read all keys sees them."""
    sees_all = client.keyspace.caller.permit.rights.may_read(b"")
    clients = [one for one in (client.port.clients if sees_all else [client]) if one.subscription_count]
    match subcommand.lower():
        case b"channels" if len(words) <= 1:
            matches = matcher(words[0] if words else b"*")
            return sorted(filter(matches, set[bytes]().union(*[one.channels for one in clients])))
        case b"numsub" if len(words) <= CHANNELS_MAX:
            return [part for word in words for part in (word, sum(word in one.channels for one in clients))]
        case b"numpat" if not words:
            return len(set[bytes]().union(*[one.patterns for one in clients]))
    raise unknown_subcommand("pubsub", subcommand)


async def _start_notifier(client: Client) -> None:
    port = client.port
    if port.subscriber_count >= port.subscribers_max:
        raise CommandError(
            f"ERR the limit of {port.subscribers_max} subscribers is reached; use another node"
        )
    events = KeyEvents(client.keyspace.caller)
    try:
        await events.start()
    except BaseException:
        events.close()
        raise
    port.subscriber_count += 1
    client.notifier = asyncio.create_task(_notify(client, events))
    client.notifier.add_done_callback(lambda _: events.close())


async def _notify(client: Client, events: KeyEvents) -> None:
    """A subscriber that may have missed changes is disconnected, so that it reads everything again."""
    try:
        while True:
            pushes = Pushes()
            for name, event in await events.next():
                await client.node.streams.turns.take()
                _add_messages(client, pushes, name, event)
                if len(pushes) >= PUSHED_TOGETHER:
                    await client.output.push(encode(pushes, client.protocol))
                    pushes.clear()
            if pushes:
                await client.output.push(encode(pushes, client.protocol))
    except KvGossipError as error:
        client.output.end(error_text(error))


def _add_messages(client: Client, pushes: Pushes, name: bytes, event: str) -> None:
    flags, happened = client.port.notified, event.encode()
    if b"A" not in flags and _CLASS_OF.get(event, b"g") not in flags:
        return
    for flag, channel, message in (
        (b"K", b"__keyspace@0__:" + name, happened),
        (b"E", b"__keyevent@0__:" + happened, name),
    ):
        if flag in flags:
            if channel in client.channels:
                pushes.append([b"message", channel, message])
            pushes += [
                [b"pmessage", one, channel, message]
                for one, matches in client.patterns.items()
                if matches(channel)
            ]
