"""Strings and counters."""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from kvgossip.config import STAMP_MS_MAX, VALUE_BYTES_MAX
from kvgossip.model.crdt.value import Value
from kvgossip.model.permissions import Act
from kvgossip.node.write_path.operations import Write
from kvgossip.resp import cached_gets
from kvgossip.resp.arguments import SYNTAX, decimal, decimal_sum, expiry_ms, integer
from kvgossip.resp.client_state import ALL_KEYS, Client, Commands, Mode, wrong_arity
from kvgossip.resp.replies import OK, CommandError, Reply
from kvgossip.runtime.telemetry.nx_conflicts import NX_CONTENT_TYPE
from kvgossip.service.completeness import can_report_absence
from kvgossip.service.keyspace import generic as names
from kvgossip.service.keyspace import strings
from kvgossip.service.keyspace.keyspace import Keyspace, Steps, WrongTypeError

COMMANDS = Commands()
_PAIRS = (1, -1, 2)
_TIMES = {b"ex": (1_000, True), b"px": (1, True), b"exat": (1_000, False), b"pxat": (1, False)}
"""The unit of each option, and whether it counts from now."""


class Options(NamedTuple):
    """Of SET and GETEX."""

    condition: bytes = b""
    expected: bytes = b""
    returns_old: bool = False
    time_option: bytes = b""
    time: bytes = b""


_NO_OPTIONS = Options()


@COMMANDS.add("get", 2, Mode.READ)
def get(client: Client, name: bytes) -> Reply | Steps[Reply]:
    keyspace = client.keyspace
    view = keyspace.read(keyspace.key_of(name))
    if view.value is None:
        return (
            _get_missing(keyspace, name)
            if keyspace.may_be_collection(name) or not can_report_absence(keyspace.caller)
            else None
        )
    if keyspace.rows is client.node.replica:
        cached_gets.store(client, view)
    keyspace.collect(len(view.value.body))
    return view.value.body


@COMMANDS.add("mget", -2, Mode.READ, ALL_KEYS)
def mget(client: Client, *keys: bytes) -> Steps[Reply]:
    keyspace, bodies = client.keyspace, []
    for name in keys:
        body = _body_of(keyspace.get(keyspace.key_of(name)))
        keyspace.collect(len(body or b""))
        bodies.append(body)
        yield
    return bodies


@COMMANDS.add("strlen", 2, Mode.READ)
def strlen(client: Client, name: bytes) -> Steps[Reply]:
    return len(_body_of((yield from strings.get(client.keyspace, name))) or b"")


@COMMANDS.add("substr", 4, Mode.READ)
@COMMANDS.add("getrange", 4, Mode.READ)
def getrange(client: Client, name: bytes, first: bytes, last: bytes) -> Steps[Reply]:
    start, end = integer(first), integer(last)
    body = _body_of((yield from strings.get(client.keyspace, name))) or b""
    if end < start < 0:
        return b""
    start, end = (max(0, at + len(body)) if at < 0 else at for at in (start, end))
    return body[start : end + 1]


@COMMANDS.add("set", -3, Mode.WRITE)
def set_(client: Client, name: bytes, body: bytes, *words: bytes) -> Reply | Steps[Reply]:
    keyspace = client.keyspace
    if words:
        return _set_with_options(keyspace, name, body, *words)
    rest = strings.put_one(keyspace, strings.prepare(keyspace, name, body))
    return OK if rest is None else _ok_after(rest)


def _ok_after(steps: Steps[object]) -> Steps[Reply]:
    yield from steps
    return OK


def _set_with_options(keyspace: Keyspace, name: bytes, body: bytes, *words: bytes) -> Steps[Reply]:
    options, old, is_set = _parse_options("set", words), None, True
    expires_ms = _parse_time(keyspace, "set", options.time_option, options.time)
    if options.condition or options.returns_old or options.time_option == b"keepttl":
        keyspace.demand_write([name])
        kind, old = yield from keyspace.look_up(name)
        if kind is not None and old is None and (options.returns_old or options.condition == b"ifeq"):
            raise WrongTypeError
        holds = {b"nx": kind is None, b"xx": kind is not None, b"ifeq": _body_of(old) == options.expected}
        is_set = holds.get(options.condition, True)
        if options.time_option == b"keepttl" and (found := (yield from names.find(keyspace, name))):
            expires_ms = found.expires_ms
    if is_set and 0 < expires_ms <= keyspace.wall_ms:
        yield from names.delete(keyspace, name)
    elif is_set:
        content_type = NX_CONTENT_TYPE if options.condition == b"nx" else ""
        yield from strings.put(keyspace, [strings.prepare(keyspace, name, body, expires_ms, content_type)])
    return _body_of(old) if options.returns_old else OK if is_set else None


def _set_with_ttl(
    command: str, option: bytes, client: Client, name: bytes, ttl: bytes, body: bytes
) -> Steps[Reply]:
    keyspace = client.keyspace
    expires_ms = _parse_time(keyspace, command, option, ttl)
    yield from strings.put(keyspace, [strings.prepare(keyspace, name, body, expires_ms)])
    return OK


COMMANDS.add("setex", 4, Mode.WRITE)(partial(_set_with_ttl, "setex", b"ex"))
COMMANDS.add("psetex", 4, Mode.WRITE)(partial(_set_with_ttl, "psetex", b"px"))


@COMMANDS.add("setnx", 3, Mode.WRITE)
def setnx(client: Client, name: bytes, body: bytes) -> Steps[Reply]:
    return int((yield from _set_with_options(client.keyspace, name, body, b"nx")) is not None)


@COMMANDS.add("getset", 3, Mode.WRITE)
def getset(client: Client, name: bytes, body: bytes) -> Steps[Reply]:
    return _set_with_options(client.keyspace, name, body, b"get")


@COMMANDS.add("mset", -3, Mode.WRITE, _PAIRS)
def mset(client: Client, *pairs: bytes) -> Steps[Reply]:
    yield from strings.put(client.keyspace, (yield from _prepare_pairs(client.keyspace, "mset", pairs, "")))
    return OK


@COMMANDS.add("msetnx", -3, Mode.WRITE, _PAIRS)
def msetnx(client: Client, *pairs: bytes) -> Steps[Reply]:
    keyspace = client.keyspace
    writes = yield from _prepare_pairs(keyspace, "msetnx", pairs, NX_CONTENT_TYPE)
    for name in pairs[::2]:
        if (yield from keyspace.look_up(name))[0] is not None:
            return 0
        yield
    yield from strings.put(keyspace, writes)
    return 1


@COMMANDS.add("getdel", 2, Mode.WRITE)
def getdel(client: Client, name: bytes) -> Steps[Reply]:
    value = yield from strings.get(client.keyspace, name)
    yield from names.delete(client.keyspace, name)
    return _body_of(value)


@COMMANDS.add("getex", -2, Mode.WRITE)
def getex(client: Client, name: bytes, *words: bytes) -> Steps[Reply]:
    keyspace = client.keyspace
    options, key = _parse_options("getex", words), keyspace.key_of(name, Act.WRITE)
    value = yield from strings.get(keyspace, name)
    if value is None:
        return None
    if expires_ms := _parse_time(keyspace, "getex", options.time_option, options.time):
        yield from names.expire(keyspace, key, expires_ms)
    elif value.expires_ms and options.time_option:
        names.persist(keyspace, key)
    return value.body


@COMMANDS.add("append", 3, Mode.WRITE)
def append(client: Client, name: bytes, tail: bytes) -> Steps[Reply]:
    old = yield from strings.get(client.keyspace, name)
    body = _body_of(old) or b""
    _check_size(len(body) + len(tail))
    strings.replace(client.keyspace, name, old, body + tail)
    return len(body) + len(tail)


@COMMANDS.add("setrange", 4, Mode.WRITE)
def setrange(client: Client, name: bytes, offset: bytes, part: bytes) -> Steps[Reply]:
    start = integer(offset)
    if start < 0:
        raise CommandError("ERR offset is out of range")
    old = yield from strings.get(client.keyspace, name)
    body = _body_of(old) or b""
    if part:
        _check_size(start + len(part))
        body = body[:start].ljust(start, b"\0") + part + body[start + len(part) :]
        strings.replace(client.keyspace, name, old, body)
    return len(body)


def _increment(sign: int, client: Client, name: bytes, amount: bytes = b"1") -> Steps[Reply]:
    keyspace, number = client.keyspace, integer(amount)
    old = yield from strings.get(keyspace, name, is_type_check=True)
    if old is not None:
        integer(old.body)
    return strings.increment(keyspace, keyspace.key_of(name), sign * number)


for _name, _arity, _sign in (("incr", 2, 1), ("decr", 2, -1), ("incrby", 3, 1), ("decrby", 3, -1)):
    COMMANDS.add(_name, _arity, Mode.WRITE)(partial(_increment, _sign))


@COMMANDS.add("incrbyfloat", 3, Mode.WRITE)
def incrbyfloat(client: Client, name: bytes, amount: bytes) -> Steps[Reply]:
    old = yield from strings.get(client.keyspace, name)
    body = decimal_sum(decimal(b"0" if old is None else old.body), decimal(amount))
    strings.replace(client.keyspace, name, old, body)
    return body


def _get_missing(keyspace: Keyspace, name: bytes) -> Steps[Reply]:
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


def _parse_options(command: str, words: Sequence[bytes]) -> Options:
    options, is_set, left = _NO_OPTIONS, command == "set", iter(words)
    for word in map(bytes.lower, left):
        operand = next(left, None) if word in _TIMES or word == b"ifeq" else b""
        if operand is None:
            raise CommandError(SYNTAX)
        if is_set and word in (b"nx", b"xx", b"ifeq") and options.condition in (b"", word):
            options = options._replace(condition=word, expected=operand)
        elif is_set and word == b"get":
            options = options._replace(returns_old=True)
        elif options.time_option in (b"", word) and (
            word in _TIMES or word == (b"keepttl" if is_set else b"persist")
        ):
            options = options._replace(time_option=word, time=operand)
        else:
            raise CommandError(SYNTAX)
    return options


def _parse_time(keyspace: Keyspace, command: str, option: bytes, time: bytes) -> int:
    """Return the expiry time that an option gives, or 0 if it gives none."""
    if option not in _TIMES:
        return 0
    unit_ms, is_relative = _TIMES[option]
    since_ms = keyspace.wall_ms if is_relative else 0
    return min(
        expiry_ms(time, command, unit_ms=unit_ms, since_ms=since_ms, must_be_positive=True), STAMP_MS_MAX
    )
