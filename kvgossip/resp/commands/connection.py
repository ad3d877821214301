"""Connection commands: PING, AUTH, HELLO, CLIENT, WAIT and related ones."""

from base64 import b64encode
from time import monotonic

from kvgossip.model.permissions import Action
from kvgossip.model.pubsub import TopicKind
from kvgossip.model.tokens.session_token import Session
from kvgossip.resp.arguments import SYNTAX_ERROR, parse_database, parse_integer
from kvgossip.resp.client_state import CommandMode, CommandTable, RedisClient, wrong_arity
from kvgossip.resp.commands.info import REDIS_VERSION
from kvgossip.resp.replies import (
    OK,
    CommandError,
    Reply,
    error_text,
    format_argument,
    refusal_text,
    status,
    verbatim,
)
from kvgossip.resp.unsupported import unknown_subcommand
from kvgossip.service.caller import DEFAULT_WAIT_S, Caller, check_disk_responds, check_ready
from kvgossip.service.errors import OperationError
from kvgossip.service.keyspace.wait import wait_for_replicas

COMMANDS = CommandTable()
LABEL_BYTES_MAX = 1_024
_PONG = status("PONG")
_HELLO_OPERAND_COUNTS = {b"auth": 2, b"setname": 1}


@COMMANDS.add("ping", -1, CommandMode.NO_DATA)
def ping(client: RedisClient, *message: bytes) -> Reply:
    """Reply with PONG, or fail if the node is unready or stalled, so that health checks divert clients."""
    if len(message) > 1:
        raise wrong_arity("ping")
    check_ready(client.node)
    check_disk_responds(client.node)
    if client.subscription_count and client.protocol == 2:
        return [b"pong", message[0] if message else b""]
    return message[0] if message else _PONG


@COMMANDS.add("echo", 2, CommandMode.NO_DATA)
def echo(_: RedisClient, message: bytes) -> Reply:
    return message


@COMMANDS.add("readwrite", 1, CommandMode.NO_DATA)
@COMMANDS.add("readonly", 1, CommandMode.NO_DATA)
def ignore(_: RedisClient) -> Reply:
    """Accept READONLY and READWRITE without effect, because every node serves reads and writes."""
    return OK


@COMMANDS.add("select", 2, CommandMode.NO_DATA)
def select(client: RedisClient, database: bytes) -> Reply:
    client.keyspace.database = parse_database(database)
    return OK


@COMMANDS.add("quit", -1, CommandMode.NO_DATA)
def quit_(client: RedisClient, *_: bytes) -> Reply:
    client.is_quitting = True
    return OK


@COMMANDS.add("reset", 1, CommandMode.NO_DATA)
def reset(client: RedisClient) -> Reply:
    client.reset()
    return status("RESET")


@COMMANDS.add("auth", -2, CommandMode.WAIT)
async def auth(client: RedisClient, *arguments: bytes) -> Reply:
    if len(arguments) > 2:
        raise CommandError(SYNTAX_ERROR)
    name = arguments[0] if len(arguments) == 2 else b"default"
    await _authenticate(client, name, secret=arguments[-1])
    return OK


@COMMANDS.add("hello", -1, CommandMode.WAIT)
async def hello(client: RedisClient, version: bytes | None = None, *arguments: bytes) -> Reply:
    protocol = client.protocol
    if version is not None:
        protocol = parse_integer(version, "ERR Protocol version is not an integer or out of range")
    if protocol not in (2, 3):
        raise CommandError("NOPROTO unsupported protocol version")
    options = _parse_hello_options(arguments)
    if b"auth" in options:
        await _authenticate(client, *options[b"auth"])
    if client.needs_auth:
        raise CommandError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto>"
            " AUTH <user> <pass> option can be used to authenticate the client and select the RESP version"
        )
    if b"setname" in options:
        _set_label(client, "name", *options[b"setname"])
    client.protocol = protocol
    return {
        b"server": b"kvgossip",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": client.id,
        b"mode": b"standalone",
        b"role": b"replica" if client.server.failover.is_misplaced(client) else b"master",
        b"modules": [],
        **({b"availability_zone": client.server.zone} if client.server.zone else {}),
    }


@COMMANDS.add("client", -2, CommandMode.NO_DATA)
def client_(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Reply:
    match subcommand.lower(), *[argument.lower() for argument in arguments[:3]]:
        case (b"id",):
            return client.id
        case (b"getname",):
            return client.labels.get("name") or None
        case (b"info",):
            return verbatim(_describe(client))
        case (b"list",):
            may_observe = client.keyspace.caller.permit.permissions.may_observe
            return verbatim("".join(map(_describe, client.server.clients if may_observe else [client])))
        case b"setname", _:
            _set_label(client, "name", arguments[0])
        case b"setinfo", (b"lib-name" | b"lib-ver") as label, _:
            _set_label(client, label.decode(), arguments[1])
        case b"reply", (b"on" | b"off") as state:
            client.are_replies_off = state == b"off"
            client.skipped_replies = 0
        case b"reply", b"skip":
            # Skip the reply to this command and to the next one.
            client.skipped_replies = 2
        case b"no-evict", b"on":
            raise CommandError("ERR any client can be disconnected at the memory limit; remove NO-EVICT ON")
        case b"no-evict" | b"no-touch", b"on" | b"off":
            pass  # keys have no access times
        case _:
            raise unknown_subcommand(client, "client", subcommand)
    return OK


@COMMANDS.add("wait", 3, CommandMode.WAIT)
async def wait(client: RedisClient, replicas: bytes, timeout: bytes) -> Reply:
    return await _wait_for_replicas(client, parse_integer(replicas), _parse_timeout_s(timeout), on_disk=False)


@COMMANDS.add("waitaof", 4, CommandMode.WAIT)
async def waitaof(client: RedisClient, local: bytes, replicas: bytes, timeout: bytes) -> Reply:
    """Wait until peers have the client's writes on disk. Local writes are synced before their reply."""
    has_disk = client.node.settings.data_dir is not None
    replica_count = parse_integer(replicas)
    timeout_s = _parse_timeout_s(timeout)
    if parse_integer(local) and not has_disk:
        raise CommandError(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled: this node runs in"
            " memory"
        )
    return [int(has_disk), await _wait_for_replicas(client, replica_count, timeout_s, on_disk=True)]


@COMMANDS.add("kvgossip", -2, CommandMode.WAIT)
async def kvgossip(client: RedisClient, subcommand: bytes, *token: bytes) -> Reply:
    """``KVGOSSIP SESSION [token]``: wait for a session, and return a token covering this node's writes."""
    if subcommand.lower() != b"session" or len(token) > 1:
        raise unknown_subcommand(client, "kvgossip", subcommand)
    node = client.node
    resumed = client.server.service.sessions.read(token[0].decode("latin-1")) if token else None
    await Caller(node, session=resumed).wait_until_servable(DEFAULT_WAIT_S)

    session = node.replica.advance_session(Session(node.replica.group_commit.committed_clock), ())
    return node.replica.session_token(session, node.secret).encode()


async def _wait_for_replicas(
    client: RedisClient, count: int, timeout_s: float | None, *, on_disk: bool
) -> int:
    client.server.blocked_count += 1
    try:
        return await wait_for_replicas(client.keyspace, count, timeout_s, on_disk=on_disk)
    finally:
        client.server.blocked_count -= 1


def _parse_hello_options(arguments: tuple[bytes, ...]) -> dict[bytes, tuple[bytes, ...]]:
    """Return the operands of each option in ``[AUTH name secret] [SETNAME name]``."""
    options: dict[bytes, tuple[bytes, ...]] = {}
    while arguments:
        word, rest = arguments[0], arguments[1:]
        option = word.lower()
        operand_count = _HELLO_OPERAND_COUNTS.get(option)
        if operand_count is None or operand_count > len(rest) or option in options:
            raise CommandError(f"ERR Syntax error in HELLO option '{format_argument(word)}'")
        options[option] = rest[:operand_count]
        arguments = rest[operand_count:]
    return options


async def _authenticate(client: RedisClient, name: bytes, secret: bytes) -> None:
    """Authenticate the client and replace its permit.

    Clients send the user name ``default`` if they were given only a password. In that case, the secret may
    also be the token of any account.

    The credentials are formatted as an HTTP ``Authorization`` header, because both ports share one
    authenticator.
    """
    refusal = client.node.admission.refuse_client(client.restrictions, has_credentials=True)
    if refusal is not None:
        raise CommandError(refusal_text(refusal))
    access = client.server.service.access
    address = client.address[0]
    caller = client.keyspace.caller
    credentials = f"Bearer {secret.decode('latin-1')}"
    if name == b"default":
        await access.hold_login(credentials, address)  # until then, a token cannot be told from a password
    if name != b"default" or access.authenticate_cached(credentials, address) is None:
        credentials = f"Basic {b64encode(name + b':' + secret).decode()}"

    def revoke(_: object, error: OperationError) -> None:
        client.output.close_gracefully(error_text(error))

    permit = await access.authenticate(credentials, address, revoke)
    permit.track_permissions(tuple(Action))
    if client.keyspace_notifier is not None:
        access.release(permit)
        raise CommandError("ERR unsubscribe before you authenticate again")
    access.release(caller.permit)
    caller.permit, client.needs_auth = permit, False
    client.unchecked_login = (name, secret) if client.node.guard is None else None


async def _check_login(client: RedisClient) -> Reply:
    """Check the credentials that the client sent while the node was open. It expects no reply."""
    assert client.unchecked_login is not None
    (name, secret), client.unchecked_login = client.unchecked_login, None
    try:
        await _authenticate(client, name, secret)
    except OperationError as error:
        client.output.close_gracefully(error_text(error))
    client.skipped_replies += 1
    return OK


CHECK_LOGIN = COMMANDS[b"auth"]._replace(handler=_check_login)


def _set_label(client: RedisClient, label: str, text: bytes) -> None:
    if len(text) > LABEL_BYTES_MAX or not all(0x21 <= byte <= 0x7E for byte in text):
        subject = "Client names" if label == "name" else label
        raise CommandError(
            f"ERR {subject} cannot contain spaces, newlines or special characters, or exceed"
            f" {LABEL_BYTES_MAX} bytes."
        )
    client.labels[label] = text


def _describe(client: RedisClient) -> str:
    now_s = monotonic()
    fields = {
        "id": client.id,
        "addr": "{}:{}".format(*client.address),
        "laddr": "{}:{}".format(*client.local_address),
        "name": client.labels.get("name", b"").decode(),
        "age": int(now_s - client.connected_s),
        "idle": int(now_s - client.active_s),
        "flags": _state_flag(client),
        "db": client.keyspace.database,
        "sub": len(client.topics[TopicKind.CHANNEL]),
        "psub": len(client.patterns),
        "ssub": len(client.topics[TopicKind.SHARD_CHANNEL]),
        "multi": -1 if client.queue is None else len(client.queue.commands),
        "watch": len(client.watched),
        # These buffer sizes are not measured, but Python clients fail without them.
        **dict.fromkeys(("qbuf", "qbuf-free", "argv-mem", "obl", "oll", "omem", "tot-mem"), 0),
        "cmd": client.last_command,
        "user": client.keyspace.caller.permit.account_name or "default",
        "resp": client.protocol,
        **{label: client.labels.get(label, b"").decode() for label in ("lib-name", "lib-ver")},
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()) + "\n"


def _state_flag(client: RedisClient) -> str:
    if client.subscription_count:
        return "P"
    return "N" if client.queue is None else "x"


def _parse_timeout_s(text: bytes) -> float | None:
    timeout_ms = parse_integer(text, "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms / 1_000 or None
