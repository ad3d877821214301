"""Keyspace notifications: the messages on channels such as ``__keyspace@0__:NAME``.

A client that subscribes to such a channel gets a *notifier*, a task that turns the node's key changes into
messages. ``time_slices.take`` lets other clients run during long loops.
"""

import asyncio

from kvgossip.errors import KvGossipError
from kvgossip.model.database_names import DatabaseKey
from kvgossip.model.pubsub import TopicKind
from kvgossip.resp.arguments import literal_prefix
from kvgossip.resp.client_state import RedisClient
from kvgossip.resp.replies import CommandError, PushMessages, encode, error_text
from kvgossip.service.keyspace.events import KeyEvents

PUSH_BATCH_SIZE = 64
_CHANNEL_PREFIX = b"__key"
_ALL_CLASSES = b"g$lshzxetd"
"""The event classes for which ``A`` stands in the Redis setting ``notify-keyspace-events``.

``g`` is for generic events such as ``del``. The flags ``K`` and ``E`` enable the ``__keyspace`` and the
``__keyevent`` channels.
"""
_CLASS_BY_EVENT = {"set": b"$", "hset": b"h", "hdel": b"h", "sadd": b"s", "srem": b"s", "expired": b"x"}


def parse_event_flags(text: bytes) -> bytes:
    """Return a value of ``notify-keyspace-events`` in the form in which Redis reports it."""
    flags = set(text.replace(b"A", _ALL_CLASSES))
    if not flags <= set(_ALL_CLASSES + b"KEmn"):
        raise CommandError("ERR Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    classes = b"A" if flags >= set(_ALL_CLASSES) else bytes(flag for flag in _ALL_CLASSES if flag in flags)
    return classes + bytes(flag for flag in b"nKEm" if flag in flags)


def may_match_notifications(name: bytes, *, is_pattern: bool) -> bool:
    """Return True if a subscription can match a ``__key...`` channel, as the pattern ``__k*`` can."""
    if name.startswith(_CHANNEL_PREFIX):
        return True
    return is_pattern and _CHANNEL_PREFIX.startswith(literal_prefix(name))


async def start_keyspace_notifier(client: RedisClient) -> None:
    events = KeyEvents(client.keyspace.caller)
    try:
        await events.start()
    except BaseException:
        events.close()
        raise
    client.keyspace_notifier = asyncio.create_task(_notify(client, events))
    client.keyspace_notifier.add_done_callback(lambda _: events.close())


async def _notify(client: RedisClient, events: KeyEvents) -> None:
    """Push notifications. If some may have been lost, disconnect the client so that it resynchronizes."""
    try:
        while True:
            pushes = PushMessages()
            for key, event in await events.next():
                await client.node.streams.time_slices.take()
                _add_messages(client, pushes, key, event)
                if len(pushes) >= PUSH_BATCH_SIZE:
                    await client.output.push(encode(pushes, client.protocol))
                    pushes.clear()
            if pushes:
                await client.output.push(encode(pushes, client.protocol))
    except KvGossipError as error:
        client.output.close_gracefully(error_text(error))


def _add_messages(client: RedisClient, pushes: PushMessages, key: DatabaseKey, event: str) -> None:
    flags = client.server.notification_flags
    event_name = event.encode()
    if b"A" not in flags and _CLASS_BY_EVENT.get(event, b"g") not in flags:
        return
    for flag, channel, message in (
        (b"K", b"__keyspace@%d__:%b" % (key.database, key.name), event_name),
        (b"E", b"__keyevent@%d__:%b" % (key.database, event_name), key.name),
    ):
        if flag in flags:
            if channel in client.topics[TopicKind.CHANNEL]:
                pushes.append([b"message", channel, message])
            pushes += [
                [b"pmessage", pattern, channel, message]
                for pattern, matches in client.patterns.items()
                if matches(channel)
            ]
