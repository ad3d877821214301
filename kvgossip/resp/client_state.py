"""The state that Redis command handlers use: the command table, each client, and the shared server state."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import InitVar, dataclass, field
from enum import Enum
from time import monotonic
from types import GeneratorType
from typing import NamedTuple, Protocol, cast

from kvgossip.model.database_names import DatabaseKey
from kvgossip.model.permissions import Action
from kvgossip.model.pubsub import Topic, TopicKind
from kvgossip.resp.arguments import is_integer
from kvgossip.resp.broker import Broker, Delivery
from kvgossip.resp.failover.client import SentinelUse
from kvgossip.resp.failover.coordinator import FailoverCoordinator
from kvgossip.resp.replies import CommandError, Reply
from kvgossip.resp.scripting.cache import ScriptCache
from kvgossip.resp.scripting.interpreter import Interpreter
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.admission import NO_RESTRICTIONS
from kvgossip.service.access import UNRESTRICTED
from kvgossip.service.caller import Caller
from kvgossip.service.keyspace.fingerprint import KeyFingerprint
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.service import Service

type Handler = Callable[..., Reply | Steps[Reply] | Coroutine[None, None, Reply]]
EVAL_COMMANDS = frozenset({"eval", "eval_ro", "evalsha", "evalsha_ro"})
KEY_COUNT_POSITIONS = {"sintercard": 1, **dict.fromkeys(EVAL_COMMANDS, 2)}
"""The commands in which an argument says how many keys follow it, with the position of that argument."""


NO_KEYS = (0, 0, 0)
ALL_KEYS = (1, -1, 1)
BYTES_PER_NAME = 1_024
"""The memory charged to a client for each watched key, channel or pattern."""

_IN_DOUBT = -1
"""Stands for all writers whose transactions may yet be committed, although they have had their reply."""


# -- commands


class CommandMode(Enum):
    """How a command runs. Each value is the flag that COMMAND INFO reports."""

    NO_DATA = "fast"
    """It uses no data, so it works on a node that is not ready."""
    READ = "readonly"
    WRITE = "write"
    """It runs in a transaction."""
    WAIT = "blocking"
    """It is a coroutine, which starts once the earlier writes are durable."""


class RedisCommand(NamedTuple):
    name: str
    handler: Handler
    """Called with the client and the arguments that follow the command name."""
    arity: int
    """The number of arguments including the name. As in Redis, -N means at least N."""
    mode: CommandMode
    keys: tuple[int, int, int]
    """The positions of the first and the last key, and the step between keys.

    The command name is at position 0, and -1 is the last argument. MSET, for example, has ``(1, -1, 2)``.
    """

    def keys_in(self, arguments: Sequence[bytes]) -> Sequence[bytes]:
        if self.name in KEY_COUNT_POSITIONS:
            return _counted_keys(arguments[KEY_COUNT_POSITIONS[self.name] :])
        first, last, step = self.keys
        return arguments[first : last + 1 or None : step] if first else ()

    def action_on_key(self, index: int) -> Action:
        """Return the permission that the key at this index of ``keys_in`` requires."""
        is_source = (self.name == "copy" and index == 0) or (self.name.endswith("store") and index > 0)
        return Action.WRITE if self.mode is CommandMode.WRITE and not is_source else Action.READ


def _counted_keys(arguments: Sequence[bytes]) -> Sequence[bytes]:
    """Return the keys after a count, or nothing if the count is invalid."""
    count = int(arguments[0]) if arguments and is_integer(arguments[0]) else 0
    return arguments[1 : count + 1] if 0 < count < len(arguments) else ()


class CommandTable(dict[bytes, RedisCommand]):
    """A table of commands by their names in lower case."""

    def add[H: Handler](
        self, name: str, arity: int, mode: CommandMode, keys: tuple[int, int, int] | None = None
    ) -> Callable[[H], H]:
        """Return a decorator that registers a command handler.

        By default, a command that uses data has one key, which is its first argument.
        """
        default_keys = (1, 1, 1) if mode in (CommandMode.READ, CommandMode.WRITE) else NO_KEYS

        def register(handler: H) -> H:
            self[name.encode()] = RedisCommand(name, handler, arity, mode, keys or default_keys)
            return handler

        return register


def as_steps(result: Reply | Steps[Reply] | Coroutine[None, None, Reply]) -> Steps[Reply]:
    return result if isinstance(result, GeneratorType) else _finished(cast("Reply", result))


def _finished(reply: Reply) -> Steps[Reply]:
    yield from ()
    return reply


def wrong_arity(name: str) -> CommandError:
    return CommandError(f"ERR wrong number of arguments for '{name}' command")


# -- the server and its clients


class ClientOutput(Protocol):
    async def push(self, data: bytes) -> None:
        """Send out-of-band messages between two replies, waiting while the client's socket is full."""

    def push_nowait(self, data: bytes) -> None:
        """Like ``push``, but disconnect a client that has too much unread output instead of waiting."""

    def close_gracefully(self, error: str = "") -> None:
        """Close the connection, after the replies that are ready and this error."""

    def divert(self) -> None:
        """Close the connection of a Sentinel client, so that it discovers again."""


class TornReads:
    """Detects a long read that may have seen only a part of a transaction. Clients are identified by ID.

    Suppose that an MGET of 20,000 keys is interrupted halfway, and an EXEC then changes all of them. The MGET
    would return old and new values. It is marked as *torn* instead, and the pipeline repeats it under the
    write lock. Names are compared regardless of their database, which at worst repeats a read needlessly.
    """

    def __init__(self) -> None:
        self._names_read: dict[int, set[bytes]] = {}
        self._names_written: dict[int, set[bytes]] = {}
        self._torn: set[int] = set()

    def begin_read(self, reader: int, names: Iterable[bytes]) -> None:
        names_read = self._names_read[reader] = set(names)
        if any(not names_read.isdisjoint(written) for written in self._names_written.values()):
            self._torn.add(reader)

    def is_torn(self, reader: int) -> bool:
        return reader in self._torn

    def end_read(self, reader: int) -> None:
        self._names_read.pop(reader, None)
        self._torn.discard(reader)

    def begin_commit(self, writer: int, names: set[bytes]) -> None:
        self._names_written[writer] = names
        for reader, names_read in self._names_read.items():
            if not names_read.isdisjoint(names):
                self._torn.add(reader)

    def end_commit(self, writer: int) -> None:
        self._names_written.pop(writer, None)

    def keep_in_doubt(self, writer: int) -> None:
        """Go on guarding the names of a transaction that is stalled on its way to the disk."""
        self._names_written.setdefault(_IN_DOUBT, set()).update(self._names_written.get(writer, ()))

    def end_doubt(self) -> None:
        """Record that a later write is durable, so that no stalled transaction is left."""
        self._names_written.pop(_IN_DOUBT, None)


@dataclass(slots=True)
class ServerState:
    """The state that all clients of the Redis port share."""

    service: Service
    broker: Broker
    commands: CommandTable
    subscribers_max: int
    zone: bytes
    """The setting ``availability-zone``, by which some clients choose a nearby server."""
    listener: InitVar[Endpoint]
    clients: dict[RedisClient, None] = field(default_factory=dict)
    failover: FailoverCoordinator = field(init=False)
    torn_reads: TornReads = field(default_factory=TornReads)
    subscriber_count: int = 0
    blocked_count: int = 0
    """The clients in WAIT or WAITAOF."""
    notification_flags: bytes = b"AKE"
    """The setting ``notify-keyspace-events``."""
    wildcard_flags: bytes = field(init=False)
    """Those of its flags that were set explicitly, and so apply to patterns such as ``*``."""
    scripts: ScriptCache = field(default_factory=ScriptCache)
    interpreter: Interpreter = field(default_factory=Interpreter)
    has_refused_script: bool = False
    last_client_id: int = 0
    expired_count: int = 0
    """Keys that a command has deleted by giving them an expiry time in the past."""

    def __post_init__(self, listener: Endpoint) -> None:
        self.failover = FailoverCoordinator(self.service.node, listener, self.clients)
        is_on = self.service.node.settings.redis_wildcard_events
        self.wildcard_flags = self.notification_flags if is_on else b""


@dataclass(slots=True)
class TransactionQueue:
    """The commands between MULTI and EXEC."""

    database: int
    """The database that is selected after the queued commands."""
    commands: list[tuple[RedisCommand, list[bytes]]] = field(default_factory=list)
    argument_count: int = 0
    size: int = 0
    has_failed: bool = False
    """True if a command could not be queued, so that EXEC must abort."""


class RedisClient:
    def __init__(
        self, server: ServerState, output: ClientOutput, address: tuple[str, int], local: tuple[str, int]
    ) -> None:
        server.last_client_id += 1
        self.server = server
        self.node = server.service.node
        self.output = output
        self.id = server.last_client_id
        self.address = address
        self.local_address = local
        self.restrictions = NO_RESTRICTIONS
        self.connected_s = self.active_s = monotonic()
        self.is_disconnected = False
        self.sentinel = SentinelUse()
        self.is_half_closed = False
        """True once the client has closed its side. It may still read, but it is not kept waiting long."""
        self.keyspace = Keyspace(
            Caller(self.node, is_disconnected=lambda: self.is_disconnected or self.is_half_closed)
        )
        self.needs_auth = self.node.guard is not None
        self.unchecked_login: tuple[bytes, bytes] | None = None
        """The name and secret that it sent to an open node, in case that comes to require accounts."""
        self.protocol = 2
        self.labels: dict[str, bytes] = {}
        """The ``name``, ``lib-name`` and ``lib-ver`` that the client has given itself."""
        self.last_command = "NULL"
        self.are_replies_off = False
        self.skipped_replies = 0
        """For CLIENT REPLY SKIP."""
        self.is_quitting = False
        self.queue: TransactionQueue | None = None
        self.watched: dict[DatabaseKey, KeyFingerprint] = {}
        self.held_messages: list[Delivery] = []
        """What the client has published, until its earlier writes are durable."""
        self.subscription_count = 0
        self.topics: dict[TopicKind, dict[bytes, None]] = {kind: {} for kind in TopicKind}
        self.patterns: dict[bytes, Callable[[bytes], object]] = {}
        """Its subscribed patterns in compiled form, for keyspace notifications."""
        self.keyspace_notifier: asyncio.Task[None] | None = None
        """The task that pushes keyspace notifications to this client, while it subscribes to any."""

    @property
    def buffered_bytes(self) -> int:
        name_count = len(self.watched) + self.subscription_count
        return name_count * BYTES_PER_NAME + (0 if self.queue is None else self.queue.size)

    def accepts_cached_replies(self) -> bool:
        """Return False in any mode that changes what a read does, so that a cached reply would be wrong."""
        is_in_multi = self.queue is not None
        suppresses_replies = self.are_replies_off or self.skipped_replies > 0
        return not (self.needs_auth or is_in_multi or suppresses_replies or self.subscription_count > 0)

    def divert(self) -> None:
        self.output.divert()

    def subscribe(self, topic: Topic) -> None:
        if topic.name in self.topics[topic.kind]:
            return
        self.topics[topic.kind][topic.name] = None
        self.server.broker.subscribers.add(topic, self)
        if not self.subscription_count:
            self.server.subscriber_count += 1
        self.subscription_count += 1

    def unsubscribe(self, topic: Topic) -> None:
        if topic.name not in self.topics[topic.kind]:
            return
        del self.topics[topic.kind][topic.name]
        if topic.kind is TopicKind.PATTERN:
            del self.patterns[topic.name]
        self.server.broker.subscribers.remove(topic, self)
        self.subscription_count -= 1
        if not self.subscription_count:
            self.server.subscriber_count -= 1
            if self.keyspace_notifier is not None:
                self.keyspace_notifier.cancel()
                self.keyspace_notifier = None

    def discard_messages_after(self, count: int) -> None:
        """Keep only the first ``count`` held messages, because the rest come from an undone command."""
        self.server.broker.discard(self.held_messages[count:])
        del self.held_messages[count:]

    def may_receive(self, channel: bytes) -> bool:
        return self.keyspace.caller.permit.permissions.may_read(channel)

    def send_messages(self, messages: Sequence[bytes]) -> bool:
        if self.protocol == 3:  # a push differs from an array only in its type byte
            messages = [b">" + message[1:] for message in messages]
        self.output.push_nowait(b"".join(messages))
        return not self.is_disconnected

    def reset(self) -> None:
        """Return to the state of a new connection, and release all that the client holds."""
        for kind, names in self.topics.items():
            for name in list(names):
                self.unsubscribe(Topic(kind, name))
        self.server.service.access.release(self.keyspace.caller.permit)
        # ``needs_auth`` blocks data access until the next AUTH.
        self.keyspace.caller.permit, self.needs_auth = UNRESTRICTED, self.node.guard is not None
        self.unchecked_login = None
        self.keyspace.database = 0
        self.protocol = 2
        self.are_replies_off = False
        self.skipped_replies = 0
        self.queue = None
        self.watched = {}
        self.labels.pop("name", None)
