"""Redis string and counter commands: GET, SET, INCR and their variants.

Plain GET and SET avoid the cost of a generator where they can.
"""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from kvgossip.config import TIMESTAMP_MS_MAX, VALUE_BYTES_MAX
from kvgossip.model.crdt.value import Value
from kvgossip.model.permissions import Action
from kvgossip.replica.writes.operations import Write
from kvgossip.resp.arguments import SYNTAX_ERROR, decimal_sum, expiry_ms, parse_decimal, parse_integer
from kvgossip.resp.client_state import ALL_KEYS, CommandMode, CommandTable, RedisClient, wrong_arity
from kvgossip.resp.replies import OK, CommandError, Reply
from kvgossip.runtime.telemetry.nx_conflicts import NX_CONTENT_TYPE
from kvgossip.service.completeness import can_report_absence
from kvgossip.service.keyspace import generic, strings
from kvgossip.service.keyspace.key_types import WrongTypeError, look_up, may_be_collection
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import require_writable, string_key

COMMANDS = CommandTable()
_PAIRS = (1, -1, 2)
_EXPIRY_OPTIONS = {b"ex": (1_000, True), b"px": (1, True), b"exat": (1_000, False), b"pxat": (1, False)}
"""The unit of each option, and whether it counts from now."""


class SetOptions(NamedTuple):
    condition: bytes = b""
    """``nx``, ``xx``, ``ifeq`` or empty. ``expected`` is the operand of ``ifeq``."""
    expected: bytes = b""
    returns_old: bool = False
    time_option: bytes = b""
    """One of ``_EXPIRY_OPTIONS`` with ``time`` as its operand, ``keepttl``, ``persist`` or empty."""
    time: bytes = b""

    @property
    def reads_old_value(self) -> bool:
        return bool(self.condition) or self.returns_old or self.time_option == b"keepttl"


@COMMANDS.add("get", 2, CommandMode.READ)
def get(client: RedisClient, name: bytes) -> Reply | Steps[Reply]:
    keyspace = client.keyspace
    view = keyspace.read(string_key(keyspace, name))
    if view.value is None:
        if may_be_collection(keyspace, name) or not can_report_absence(keyspace.caller):
            return _get_missing(keyspace, name)
        return None
    keyspace.result.charge(len(view.value.body))
    return view.value.body


@COMMANDS.add("mget", -2, CommandMode.READ, ALL_KEYS)
def mget(client: RedisClient, *keys: bytes) -> Steps[Reply]:
    keyspace, bodies = client.keyspace, []
    for name in keys:
        body = _body_of(keyspace.get(string_key(keyspace, name)))
        keyspace.result.charge(len(body or b""))
        bodies.append(body)
        yield
    return bodies


@COMMANDS.add("strlen", 2, CommandMode.READ)
def strlen(client: RedisClient, name: bytes) -> Steps[Reply]:
    value = yield from strings.get(client.keyspace, name)
    return 0 if value is None else len(value.body)


@COMMANDS.add("substr", 4, CommandMode.READ)
@COMMANDS.add("getrange", 4, CommandMode.READ)
def getrange(client: RedisClient, name: bytes, first: bytes, last: bytes) -> Steps[Reply]:
    start = parse_integer(first)
    end = parse_integer(last)
    body = _body_of((yield from strings.get(client.keyspace, name))) or b""
    if end < start < 0:
        return b""
    start, end = (max(0, index + len(body)) if index < 0 else index for index in (start, end))
    return body[start : end + 1]


@COMMANDS.add("set", -3, CommandMode.WRITE)
def set_(client: RedisClient, name: bytes, body: bytes, *arguments: bytes) -> Reply | Steps[Reply]:
    keyspace = client.keyspace
    if not arguments:
        return _overwrite(keyspace, name, body, expires_ms=0)
    if len(arguments) == 2 and (option := arguments[0].lower()) in (b"ex", b"px"):
        return _set_with_ttl("set", option, client, name, arguments[1], body)
    return _set_with_options(keyspace, name, body, *arguments)


def _overwrite(keyspace: Keyspace, name: bytes, body: bytes, expires_ms: int) -> Reply | Steps[Reply]:
    """Store a string whatever the key holds."""
    write = strings.prepare(keyspace, name, body, expires_ms)
    if keyspace.is_incomplete:
        return _ok_after(strings.put(keyspace, [write]))
    remaining_steps = strings.put_one(keyspace, write)
    return OK if remaining_steps is None else _ok_after(remaining_steps)


def is_unconditional_set(keyspace: Keyspace, arguments: Sequence[bytes]) -> Steps[bool]:
    """Return True if a SET with these options neither reads the old value nor deletes the key."""
    try:
        options = yield from _parse_options("set", arguments)
        expires_ms = _parse_expiry(keyspace, "set", options.time_option, options.time)
    except CommandError:
        return True  # it fails whatever the key holds
    is_already_expired = 0 < expires_ms <= keyspace.wall_ms
    return not (options.reads_old_value or is_already_expired)


def _ok_after(steps: Steps[object]) -> Steps[Reply]:
    yield from steps
    return OK


def _set_with_options(keyspace: Keyspace, name: bytes, body: bytes, *arguments: bytes) -> Steps[Reply]:
    options = yield from _parse_options("set", arguments)
    expires_ms = _parse_expiry(keyspace, "set", options.time_option, options.time)
    old = None
    should_write = True
    if options.reads_old_value:
        require_writable(keyspace, [name])
        kind, old = yield from look_up(keyspace, name)
        is_hash_or_set = kind is not None and old is None
        needs_string = options.returns_old or options.condition == b"ifeq"
        if is_hash_or_set and needs_string:
            raise WrongTypeError
        conditions = {
            b"nx": kind is None,
            b"xx": kind is not None,
            b"ifeq": _body_of(old) == options.expected,
        }
        should_write = conditions.get(options.condition, True)
        if options.time_option == b"keepttl" and (existing := (yield from generic.find(keyspace, name))):
            expires_ms = existing.expires_ms
    is_already_expired = 0 < expires_ms <= keyspace.wall_ms
    if should_write and is_already_expired:
        yield from generic.delete(keyspace, name)
    elif should_write:
        content_type = NX_CONTENT_TYPE if options.condition == b"nx" else ""
        yield from strings.put(keyspace, [strings.prepare(keyspace, name, body, expires_ms, content_type)])
    if options.returns_old:
        return _body_of(old)
    return OK if should_write else None


def _set_with_ttl(
    command: str, option: bytes, client: RedisClient, name: bytes, ttl: bytes, body: bytes
) -> Reply | Steps[Reply]:
    return _overwrite(client.keyspace, name, body, _parse_expiry(client.keyspace, command, option, ttl))


COMMANDS.add("setex", 4, CommandMode.WRITE)(partial(_set_with_ttl, "setex", b"ex"))
COMMANDS.add("psetex", 4, CommandMode.WRITE)(partial(_set_with_ttl, "psetex", b"px"))


@COMMANDS.add("setnx", 3, CommandMode.WRITE)
def setnx(client: RedisClient, name: bytes, body: bytes) -> Steps[Reply]:
    reply = yield from _set_with_options(client.keyspace, name, body, b"nx")
    return 0 if reply is None else 1


@COMMANDS.add("getset", 3, CommandMode.WRITE)
def getset(client: RedisClient, name: bytes, body: bytes) -> Steps[Reply]:
    return _set_with_options(client.keyspace, name, body, b"get")


@COMMANDS.add("mset", -3, CommandMode.WRITE, _PAIRS)
def mset(client: RedisClient, *pairs: bytes) -> Steps[Reply]:
    writes = yield from _prepare_pairs(client.keyspace, "mset", pairs, content_type="")
    yield from strings.put(client.keyspace, writes)
    return OK


@COMMANDS.add("msetnx", -3, CommandMode.WRITE, _PAIRS)
def msetnx(client: RedisClient, *pairs: bytes) -> Steps[Reply]:
    keyspace = client.keyspace
    writes = yield from _prepare_pairs(keyspace, "msetnx", pairs, NX_CONTENT_TYPE)
    for name in pairs[::2]:
        kind, _ = yield from look_up(keyspace, name)
        if kind is not None:
            return 0
        yield
    yield from strings.put(keyspace, writes)
    return 1


@COMMANDS.add("getdel", 2, CommandMode.WRITE)
def getdel(client: RedisClient, name: bytes) -> Steps[Reply]:
    value = yield from strings.get(client.keyspace, name)
    yield from generic.delete(client.keyspace, name)
    return _body_of(value)


@COMMANDS.add("getex", -2, CommandMode.WRITE)
def getex(client: RedisClient, name: bytes, *arguments: bytes) -> Steps[Reply]:
    keyspace = client.keyspace
    options = yield from _parse_options("getex", arguments)
    key = string_key(keyspace, name, Action.WRITE)
    value = yield from strings.get(keyspace, name)
    if value is None:
        return None
    if expires_ms := _parse_expiry(keyspace, "getex", options.time_option, options.time):
        yield from generic.expire(keyspace, key, expires_ms)
    elif value.expires_ms and options.time_option:
        generic.persist(keyspace, key)
    return value.body


@COMMANDS.add("append", 3, CommandMode.WRITE)
def append(client: RedisClient, name: bytes, tail: bytes) -> Steps[Reply]:
    old = yield from strings.get(client.keyspace, name)
    body = _body_of(old) or b""
    _check_size(len(body) + len(tail))
    strings.replace(client.keyspace, name, old, body + tail)
    return len(body) + len(tail)


@COMMANDS.add("setrange", 4, CommandMode.WRITE)
def setrange(client: RedisClient, name: bytes, offset: bytes, part: bytes) -> Steps[Reply]:
    start = parse_integer(offset)
    if start < 0:
        raise CommandError("ERR offset is out of range")
    old = yield from strings.get(client.keyspace, name)
    body = _body_of(old) or b""
    if part:
        _check_size(start + len(part))
        body = body[:start].ljust(start, b"\0") + part + body[start + len(part) :]
        strings.replace(client.keyspace, name, old, body)
    return len(body)


def _increment(sign: int, client: RedisClient, name: bytes, amount: bytes = b"1") -> Steps[Reply]:
    keyspace = client.keyspace
    delta = parse_integer(amount)
    old = yield from strings.get(keyspace, name, is_type_check=True)
    if old is not None:
        parse_integer(old.body)  # raises unless the old value is an integer
    return strings.increment(keyspace, string_key(keyspace, name), sign * delta)


for _name, _arity, _sign in (("incr", 2, 1), ("decr", 2, -1), ("incrby", 3, 1), ("decrby", 3, -1)):
    COMMANDS.add(_name, _arity, CommandMode.WRITE)(partial(_increment, _sign))


@COMMANDS.add("incrbyfloat", 3, CommandMode.WRITE)
def incrbyfloat(client: RedisClient, name: bytes, amount: bytes) -> Steps[Reply]:
    old = yield from strings.get(client.keyspace, name)
    body = decimal_sum(parse_decimal(b"0" if old is None else old.body), parse_decimal(amount))
    strings.replace(client.keyspace, name, old, body)
    return body


def _get_missing(keyspace: Keyspace, name: bytes) -> Steps[Reply]:
    """Finish a GET that found no string. It fails for a hash or set, and on an incomplete node."""
    return _body_of((yield from strings.get(keyspace, name)))


def _body_of(value: Value | None) -> bytes | None:
    return None if value is None else value.body


def _check_size(size: int) -> None:
    if size > VALUE_BYTES_MAX:
        raise CommandError(f"ERR string exceeds maximum allowed size ({VALUE_BYTES_MAX} bytes)")


def _prepare_pairs(
    keyspace: Keyspace, command: str, pairs: Sequence[bytes], content_type: str
) -> Steps[list[Write]]:
    if len(pairs) % 2:
        raise wrong_arity(command)
    writes = []
    for name, body in zip(pairs[::2], pairs[1::2], strict=True):
        writes.append(strings.prepare(keyspace, name, body, 0, content_type))
        keyspace.cost += 1
        yield
    return writes


def _parse_options(command: str, arguments: Sequence[bytes]) -> Steps[SetOptions]:
    """Parse the options of SET or GETEX. An option may be repeated, but not mixed with an alternative."""
    is_set_command = command == "set"
    conditions = (b"nx", b"xx", b"ifeq") if is_set_command else ()
    time_flag = b"keepttl" if is_set_command else b"persist"
    options = SetOptions()
    remaining = iter(arguments)
    for argument in map(bytes.lower, remaining):
        is_time_option = argument in _EXPIRY_OPTIONS or argument == time_flag
        takes_operand = argument in _EXPIRY_OPTIONS or argument == b"ifeq"
        operand = next(remaining, None) if takes_operand else b""
        if operand is None:
            raise CommandError(SYNTAX_ERROR)
        if argument in conditions and options.condition in (b"", argument):
            options = options._replace(condition=argument, expected=operand)
        elif is_set_command and argument == b"get":
            options = options._replace(returns_old=True)
        elif is_time_option and options.time_option in (b"", argument):
            options = options._replace(time_option=argument, time=operand)
        else:
            raise CommandError(SYNTAX_ERROR)
        yield
    return options


def _parse_expiry(keyspace: Keyspace, command: str, option: bytes, time: bytes) -> int:
    """Return the expiry time that an option gives, or 0 if it gives none."""
    if option not in _EXPIRY_OPTIONS:
        return 0
    unit_ms, is_relative = _EXPIRY_OPTIONS[option]
    since_ms = keyspace.wall_ms if is_relative else 0
    return min(
        expiry_ms(time, command, unit_ms=unit_ms, since_ms=since_ms, must_be_positive=True), TIMESTAMP_MS_MAX
    )
