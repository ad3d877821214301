"""Replies as Python values, and their encoding in RESP2 and RESP3.

``bytes`` is a bulk string, ``None`` is null, a ``list`` is an array and a ``dict`` is a map.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

from kvgossip.errors import KvGossipError
from kvgossip.runtime.admission import ClientRefusal
from kvgossip.service.errors import Reason, classify
from kvgossip.service.keyspace.key_types import WrongTypeError

CHUNK_BYTES = 64 << 10
_ERROR_PREFIXES = {
    Reason.UNKNOWN_ACCOUNT: "WRONGPASS",
    Reason.TOO_MANY_GUESSES: "WRONGPASS",
    Reason.MISSING_RIGHT: "NOPERM this account lacks the permission:",
    Reason.NOT_READY: "LOADING",
    Reason.BEHIND: "LOADING",
    Reason.INCOMPLETE: "TRYAGAIN",  # on LOADING, clients may resend a whole pipeline, including its writes
    Reason.READ_ONLY: "READONLY",
    Reason.DISK_FAILED: "READONLY",
    Reason.DISK_STALLED: "READONLY",
    Reason.DISK_FULL: "OOM",
    Reason.OVERLOADED: "OOM",
    Reason.OUT_OF_RANGE: "ERR increment or decrement would overflow:",
    Reason.OUTCOME_UNKNOWN: "ERR outcome unknown:",
}
"""The Redis error code for each service error, by which clients decide whether to retry."""


class CommandError(KvGossipError):
    """An error reply. Its text starts with the code, such as ``ERR``."""


class EncodedReply(NamedTuple):
    resp2: bytes
    resp3: bytes


@dataclass(slots=True)
class ChunkedReply:
    """An encoded reply in pieces, all but the last of at least ``CHUNK_BYTES`` (``reply_encoder.py``)."""

    chunks: list[bytes]


class SetReply(list[bytes]):
    """A set in RESP3."""


class PushMessages(list[list[bytes | int | None] | bytes]):
    """Messages that are sent even if replies are switched off, each with the push type in RESP3.

    An item of type ``bytes`` holds messages that are already encoded.
    """


type Reply = bytes | int | EncodedReply | ChunkedReply | Sequence[Reply] | Mapping[bytes, Reply] | None
AGGREGATE_TYPES = (list, dict, SetReply)


def status(text: str) -> EncodedReply:
    line = f"+{text}\r\n".encode()
    return EncodedReply(line, line)


def verbatim(text: str) -> EncodedReply:
    """Build a verbatim string, which ``redis-cli`` prints without quoting."""
    data = text.encode("utf-8", "surrogateescape")
    return EncodedReply(encode(data, 2), b"=%d\r\ntxt:%b\r\n" % (len(data) + 4, data))


OK = status("OK")
NULL_ARRAY = EncodedReply(b"*-1\r\n", b"_\r\n")


def error_text(error: Exception) -> str:
    """The text of the reply to any error, on one line."""
    if isinstance(error, CommandError):
        text = str(error)
    elif isinstance(error, WrongTypeError):
        text = "WRONGTYPE Operation against a key holding the wrong kind of value"
    else:
        classified = classify(error, what="a Redis command")
        text = f"{_ERROR_PREFIXES.get(classified.reason, 'ERR')} {classified}"
    return text.replace("\r", " ").replace("\n", " ")


def refusal_text(refusal: ClientRefusal) -> str:
    """``DENIED`` is the code of Redis's protected mode. After ``LOADING``, clients try again."""
    return f"{'LOADING' if refusal is ClientRefusal.ACCOUNTS_PENDING else 'DENIED'} {refusal.value}"


def encode_error(text: str) -> bytes:
    return b"-%b\r\n" % text.encode("utf-8", "replace")


def format_argument(argument: bytes) -> str:
    return argument[:128].decode("utf-8", "replace")


def encode(reply: Reply, protocol: int) -> bytes:
    if isinstance(reply, bytes):
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if isinstance(reply, EncodedReply):
        return reply[protocol - 2]
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    if reply is None:
        return b"$-1\r\n" if protocol == 2 else b"_\r\n"
    if isinstance(reply, PushMessages):
        type_byte = b"*" if protocol == 2 else b">"
        return b"".join(
            [
                message if isinstance(message, bytes) else type_byte + encode(message, protocol)[1:]
                for message in reply
            ]
        )
    if isinstance(reply, ChunkedReply):
        return b"".join(reply.chunks)
    head, items = header_and_items(reply, protocol)
    return b"".join([head, *[encode(item, protocol) for item in items]])


def header_and_items(
    reply: Sequence[Reply] | Mapping[bytes, Reply], protocol: int
) -> tuple[bytes, Iterable[Reply]]:
    if isinstance(reply, Mapping):
        head = b"*%d\r\n" % (2 * len(reply)) if protocol == 2 else b"%%%d\r\n" % len(reply)
        return head, chain.from_iterable(reply.items())
    return (b"~%d\r\n" if protocol == 3 and isinstance(reply, SetReply) else b"*%d\r\n") % len(reply), reply
