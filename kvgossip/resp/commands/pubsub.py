"""PUBLISH, the subscription commands and PUBSUB, all of which cover the whole cluster (``resp/broker.py``).

Permissions apply to channel names as they do to keys: an account with ``write chat:`` may publish to
``chat:lobby``, and one with ``read chat:`` receives its messages. Any account may subscribe to any channel,
because delivery checks each message. Channels do not belong to a database.

A client that subscribes to keyspace notifications, on channels such as ``__keyspace@0__:NAME``, gets a
*notifier*: a task that turns the node's key changes into messages. A *wildcard* subscription is a pattern
that matches those channels without naming them, such as ``*``. It gets only the events that were switched on
explicitly, because programs that use such a pattern expect the default of Redis, which sends none.
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial

from kvgossip.errors import KvGossipError
from kvgossip.model.database_names import DatabaseKey
from kvgossip.model.permissions import Action, Permission
from kvgossip.model.pubsub import PAYLOAD_BYTES_MAX, TOPIC_BYTES_MAX, Publication, Topic, TopicKind
from kvgossip.resp.arguments import compile_glob, literal_prefix, match_cost, metered_glob
from kvgossip.resp.broker import Delivery
from kvgossip.resp.client_state import NO_KEYS, CommandMode, CommandTable, RedisClient
from kvgossip.resp.failover.announcements import SENTINEL_CHANNELS, is_sentinel_topic
from kvgossip.resp.replies import CommandError, PushMessages, Reply, encode, error_text
from kvgossip.resp.unsupported import unknown_subcommand
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace.events import KeyEvents
from kvgossip.service.keyspace.keyspace import BYTES_PER_COST, Keyspace, Steps

COMMANDS = CommandTable()
PUBLISH_COMMANDS = frozenset({"publish", "spublish"})
SUBSCRIPTION_COMMANDS = frozenset(
    {"subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe"}
)
CHANNELS_MAX = 10_000
PATTERNS_MAX = 256
_COMPILE_COST = 20
"""The cost of compiling a pattern, besides one unit for each of its bytes."""
_COMMAND_PREFIXES = {TopicKind.CHANNEL: "", TopicKind.PATTERN: "p", TopicKind.SHARD_CHANNEL: "s"}


def _publish(kind: TopicKind, client: RedisClient, name: bytes, payload: bytes) -> Steps[Reply]:
    check_publishable(client.keyspace, name, payload)
    broker, channel = client.server.broker, Topic(kind, name)
    topics = []
    subscriber_count = 0
    for topic in broker.subscribers.candidates(channel, includes_remote=True):
        if broker.subscribers.needs_compiling(topic):
            client.keyspace.cost += _COMPILE_COST + len(topic.name)
        if broker.subscribers.matches(topic, channel):
            topics.append(topic)
            subscriber_count += broker.subscribers.count(topic)
        client.keyspace.cost += 1 + match_cost(topic.name, name)
        yield
    client.keyspace.cost += len(payload) // BYTES_PER_COST
    broker.hold(client.held_messages, Delivery(Publication(channel, payload), topics))
    return subscriber_count


def check_publishable(keyspace: Keyspace, channel: bytes, payload: bytes) -> None:
    if len(channel) > TOPIC_BYTES_MAX or len(payload) > PAYLOAD_BYTES_MAX:
        raise CommandError(
            f"ERR a channel name is limited to {TOPIC_BYTES_MAX} bytes, and a message to"
            f" {PAYLOAD_BYTES_MAX >> 20} MiB"
        )
    if channel in SENTINEL_CHANNELS:
        raise CommandError(f"ERR only the server may publish on Sentinel's channel {channel.decode()}")
    if not keyspace.caller.permit.permissions.may_write(channel):
        missing = Permission(Action.WRITE, channel.decode("utf-8", "replace"))
        raise OperationError(Reason.MISSING_RIGHT, str(missing))


async def _subscribe(kind: TopicKind, client: RedisClient, *names: bytes) -> Reply:
    """Subscribe on this node. The pipeline withholds the confirmations until the other nodes know of it."""
    distinct_names = list(dict.fromkeys(names))
    _check_limits(client, kind, distinct_names)
    matchers = {}
    for name in distinct_names if kind is TopicKind.PATTERN else ():
        await client.node.streams.time_slices.take()
        matchers[name] = compile_glob(name)
    pushes = await _confirmations(client, kind, names, is_subscribe=True)
    await client.server.broker.wait_until_sent()  # earlier messages are not for this subscription
    if _needs_notifier(client, kind, distinct_names):
        await _start_notifier(client)
    client.patterns.update(matchers)
    for name in distinct_names:
        client.subscribe(Topic(kind, name))
        if is_sentinel_topic(kind, name):
            client.sentinel.become_sentinel_connection()
    return pushes


async def _unsubscribe(kind: TopicKind, client: RedisClient, *names: bytes) -> Reply:
    names = names or tuple(client.topics[kind])
    subscribed_names = set(client.topics[kind]).intersection(names)
    pushes = await _confirmations(client, kind, names or [None], is_subscribe=False)
    await client.server.broker.wait_until_sent()  # PUBLISH has already counted this subscriber
    for name in subscribed_names:
        client.unsubscribe(Topic(kind, name))
    return pushes


async def _confirmations(
    client: RedisClient, kind: TopicKind, names: Sequence[bytes | None], *, is_subscribe: bool
) -> PushMessages:
    """Encode the confirmations in time slices, so that the subscriptions can then change all at once."""
    command = _COMMAND_PREFIXES[kind].encode() + (b"subscribe" if is_subscribe else b"unsubscribe")
    subscribed: set[bytes | None] = set(client.topics[kind])
    other_count = _reported_count(client, kind) - len(subscribed)
    encoded = bytearray()
    for name in names:
        await client.node.streams.time_slices.take()
        if is_subscribe:
            subscribed.add(name)
        else:
            subscribed.discard(name)
        confirmation = PushMessages([[command, name, other_count + len(subscribed)]])
        encoded += encode(confirmation, client.protocol)
    return PushMessages([bytes(encoded)])


for _kind, _prefix in _COMMAND_PREFIXES.items():
    COMMANDS.add(f"{_prefix}subscribe", -2, CommandMode.WAIT)(partial(_subscribe, _kind))
    COMMANDS.add(f"{_prefix}unsubscribe", -1, CommandMode.WAIT)(partial(_unsubscribe, _kind))
# Like a read, PUBLISH needs a ready node, and fails if the writes that precede it in its commit fail.
COMMANDS.add("publish", 3, CommandMode.READ, NO_KEYS)(partial(_publish, TopicKind.CHANNEL))
COMMANDS.add("spublish", 3, CommandMode.READ, NO_KEYS)(partial(_publish, TopicKind.SHARD_CHANNEL))


@COMMANDS.add("pubsub", -2, CommandMode.NO_DATA)
def pubsub(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Steps[Reply]:
    kind = TopicKind.SHARD_CHANNEL if subcommand.lower().startswith(b"shard") else TopicKind.CHANNEL
    match subcommand.lower():
        case b"channels" | b"shardchannels" if len(arguments) <= 1:
            return (yield from _list_topics(client, kind, arguments[0] if arguments else b"*"))
        case b"numsub" | b"shardnumsub" if len(arguments) <= CHANNELS_MAX:
            channels_and_counts: list[Reply] = []
            for name in arguments:
                client.keyspace.result.charge(len(name))
                channels_and_counts += (name, _visible_count(client, Topic(kind, name)))
                yield
            return channels_and_counts
        case b"numpat" if not arguments:
            return len((yield from _list_topics(client, TopicKind.PATTERN, b"*")))
    raise unknown_subcommand(client, "pubsub", subcommand)


def _list_topics(client: RedisClient, kind: TopicKind, pattern: bytes) -> Steps[list[bytes]]:
    matches = metered_glob(client.keyspace, pattern)
    names = []
    for name in client.server.broker.subscribers.names(kind):
        if _visible_count(client, Topic(kind, name)) and matches(name):
            client.keyspace.result.charge(len(name))
            names.append(name)
        yield
    return names


def _visible_count(client: RedisClient, topic: Topic) -> int:
    """Count a topic's subscribers. A client that may not read the topic sees only itself."""
    client.keyspace.cost += 1
    if client.may_receive(topic.name):
        return client.server.broker.subscribers.count(topic)
    return int(topic.name in client.topics[topic.kind])


def _reported_count(client: RedisClient, kind: TopicKind) -> int:
    """Return the count in a confirmation. Redis counts shard channels apart from the other topics."""
    shard_count = len(client.topics[TopicKind.SHARD_CHANNEL])
    return shard_count if kind is TopicKind.SHARD_CHANNEL else client.subscription_count - shard_count


def _check_limits(client: RedisClient, kind: TopicKind, names: Sequence[bytes]) -> None:
    subscribed, server = client.topics[kind], client.server
    new_names = {name for name in names if name not in subscribed}
    limit = PATTERNS_MAX if kind is TopicKind.PATTERN else CHANNELS_MAX
    if len(subscribed) + len(new_names) > limit or max(map(len, names)) > TOPIC_BYTES_MAX:
        raise CommandError(
            f"ERR a connection can have at most {CHANNELS_MAX} channels and {PATTERNS_MAX} patterns, each of"
            f" at most {TOPIC_BYTES_MAX} bytes"
        )
    if not client.subscription_count and server.subscriber_count >= server.subscribers_max:
        raise CommandError(
            f"ERR the limit of {server.subscribers_max} subscribers is reached; use another node"
        )


# -- keyspace notifications


PUSH_BATCH_SIZE = 64
_CHANNEL_PREFIX = b"__key"
_ALL_CLASSES = b"g$lshzxetd"
"""The event classes for which ``A`` stands in the Redis setting ``notify-keyspace-events``.

``g`` is for generic events such as ``del``. The flags ``K`` and ``E`` enable the ``__keyspace`` and the
``__keyevent`` channels.
"""
_CLASS_BY_EVENT = {"set": b"$", "hset": b"h", "hdel": b"h", "sadd": b"s", "srem": b"s", "expired": b"x"}


def set_event_flags(client: RedisClient, text: bytes) -> Steps[None]:
    """Change ``notify-keyspace-events``, also for the wildcard subscriptions that already exist."""
    server = client.server
    # An application must not be able to silence the notifications of others.
    may_remove = client.keyspace.caller.permit.permissions.may_operate
    server.notification_flags = _parse_event_flags(text + (b"" if may_remove else server.notification_flags))
    server.wildcard_flags = _parse_event_flags(text + (b"" if may_remove else server.wildcard_flags))
    for subscriber in list(server.clients):
        if _needs_notifier(subscriber, TopicKind.PATTERN, subscriber.patterns):
            try:
                _attach_notifier(subscriber, KeyEvents(subscriber.keyspace.caller))
            except KvGossipError as error:
                subscriber.output.close_gracefully(error_text(error))
        client.keyspace.cost += len(subscriber.patterns)
        yield


def _parse_event_flags(text: bytes) -> bytes:
    """Return a value of ``notify-keyspace-events`` in the form in which Redis reports it."""
    flags = set(text.replace(b"A", _ALL_CLASSES))
    if not flags <= set(_ALL_CLASSES + b"KE"):  # there are no events for misses (m) or new keys (n)
        raise CommandError("ERR Invalid event class character. Use 'Ag$lshzxeKEtd'.")
    classes = b"A" if flags >= set(_ALL_CLASSES) else bytes(flag for flag in _ALL_CLASSES if flag in flags)
    return classes + bytes(flag for flag in b"KE" if flag in flags)


def _flags_for(client: RedisClient, pattern: bytes) -> bytes:
    server = client.server
    return server.notification_flags if _CHANNEL_PREFIX in pattern else server.wildcard_flags


def _needs_notifier(client: RedisClient, kind: TopicKind, names: Iterable[bytes]) -> bool:
    """Return True if the client has no notifier, although one of these subscriptions can get events."""
    if client.keyspace_notifier is not None or kind is TopicKind.SHARD_CHANNEL:
        return False
    return any(
        name.startswith(_CHANNEL_PREFIX)
        or (
            kind is TopicKind.PATTERN
            and _CHANNEL_PREFIX.startswith(literal_prefix(name))
            and (_CHANNEL_PREFIX in name or client.server.wildcard_flags)
        )
        for name in names
    )


async def _start_notifier(client: RedisClient) -> None:
    events = KeyEvents(client.keyspace.caller)
    try:
        await events.start()
    except BaseException:
        events.close()
        raise
    _attach_notifier(client, events)


def _attach_notifier(client: RedisClient, events: KeyEvents) -> None:
    if client.keyspace_notifier is not None:  # CONFIG SET has started one in the meantime
        events.close()
        return
    client.keyspace_notifier = asyncio.create_task(_notify(client, events))
    client.keyspace_notifier.add_done_callback(lambda _: events.close())


async def _notify(client: RedisClient, events: KeyEvents) -> None:
    """Push notifications. If some may have been lost, disconnect the client so that it resynchronizes."""
    try:
        while True:
            pushes = PushMessages()
            for key, event in await events.next():
                await client.node.streams.time_slices.take()
                await _add_messages(client, pushes, key, event)
                if len(pushes) >= PUSH_BATCH_SIZE:
                    await client.output.push(encode(pushes, client.protocol))
                    pushes.clear()
            if pushes:
                await client.output.push(encode(pushes, client.protocol))
    except KvGossipError as error:
        client.output.close_gracefully(error_text(error))


async def _add_messages(client: RedisClient, pushes: PushMessages, key: DatabaseKey, event: str) -> None:
    event_name = event.encode()
    for flag, channel, message in (
        (b"K", b"__keyspace@%d__:%b" % (key.database, key.name), event_name),
        (b"E", b"__keyevent@%d__:%b" % (key.database, event_name), key.name),
    ):
        if not _enables(client.server.notification_flags, flag, event):
            continue
        if channel in client.topics[TopicKind.CHANNEL]:
            pushes.append([b"message", channel, message])
        for pattern, matches in list(client.patterns.items()):
            if _enables(_flags_for(client, pattern), flag, event):
                await client.node.streams.time_slices.take()
                if matches(channel) and pattern in client.patterns:
                    pushes.append([b"pmessage", pattern, channel, message])


def _enables(flags: bytes, channel_flag: bytes, event: str) -> bool:
    return channel_flag in flags and (b"A" in flags or _CLASS_BY_EVENT.get(event, b"g") in flags)
