"""The exception hierarchy, organized by who is at fault and what state remains.

* ``LocalError``: the caller. It is raised to the caller, and nothing has changed.
* ``RemoteError``: a peer. It is counted and logged, and nothing has changed.
* ``StoreError``: the disk. It is reported prominently, and writes are no longer acknowledged.

The constants after the classes are message texts that a node produces and other code, such as the CLI,
recognizes. The functions at the end turn network errors into actionable messages for operators.
"""

import errno
from collections.abc import Iterable
from shlex import quote


class KvGossipError(Exception):
    """The root of every error that kvgossip raises on purpose. It can be pickled with all its attributes."""

    def __reduce__(self) -> tuple[object, ...]:
        # The default calls the class with ``args``, which fails if ``__init__`` has other parameters.
        return _restore, (type(self), self.args), vars(self)


def _restore(kind: type[KvGossipError], args: tuple[object, ...]) -> KvGossipError:
    """Create an error without calling ``__init__``. Pickle and ``copy`` then restore its attributes."""
    error = kind.__new__(kind)
    error.args = args
    return error


class LocalError(KvGossipError):
    """The caller made an invalid request. State is unchanged."""


class LimitError(LocalError):
    """A request exceeded a limit. State is unchanged; the message names the limit."""

    def __init__(self, message: str = "", *, limit: str = "", limit_value: int = 0) -> None:
        super().__init__(message)
        self.limit = limit
        self.limit_value = limit_value


class KeyNameError(LocalError):
    """A key is empty or not UTF-8. State is unchanged."""


class ContextError(LocalError):
    """A causal context is malformed, forged, or belongs to another key. State is unchanged."""


class TokenError(LocalError):
    """A watch or session token is malformed, or was not issued by this cluster."""


class RemoteError(KvGossipError):
    """A peer broke the protocol. State is unchanged; the message was ignored."""


class EncodingError(RemoteError):
    """Bytes are not a canonical entry, clock, member or message. State is unchanged."""


class StoreError(KvGossipError):
    """The disk failed or returned bad data. The node must stop acknowledging writes."""


class CommitRefusedError(StoreError):
    """A batch was certainly not stored. The store is as it was before the batch."""


class StoreFullError(CommitRefusedError):
    """There is no space for a batch. The store is as it was before the batch."""


class DirectoryInUseError(StoreError):
    """Another node or command holds the lock of the data directory."""


class OutcomeUnknownError(StoreError):
    """A batch may or may not be durable, because its sync failed. Writes are rejected until a restart."""


class CorruptRowError(StoreError):
    """A stored row is unreadable. The message identifies the row."""


class ReadFailedError(CorruptRowError):
    """A read failed transiently, for example with too many open files. The row may be intact."""


class DamagedError(StoreError):
    """The database is corrupt, and was left unchanged. ``reason`` says what is wrong with it."""

    def __init__(self, path: str = "", reason: str | None = None) -> None:
        """Without a ``reason``, the first argument is the whole message, as for any other exception."""
        super().__init__(
            path
            if reason is None
            else f"the database in {path} is damaged, and was left unchanged: {reason.rstrip('. ')}."
            f" `kvgossip repair --data-dir {quote(path)}` recovers what is readable, and the peers supply"
            " the rest"
        )
        self.reason = reason or ""


class BackupError(KvGossipError):
    """A file is not a complete backup that this version can read. The message gives the reason."""


PEER_PORT_BANNER = "Only kvgossip nodes connect here."
"""The peer port's response to other clients. The CLI recognizes that port by this text."""
READ_ONLY_PREFIX = "this node refuses writes: "
"""The prefix with which ``/readyz`` reports a read-only node. The reason follows."""
INCOMPLETE_DATA_PREFIX = "this node may lack data: it "
"""The prefix with which ``/readyz`` reports a node that serves incomplete data. The reason follows."""
UNREACHED_SEEDS_WARNING = "this node has never reached some of its seeds, so it may be missing their data"
"""A line of ``/readyz``. It omits the addresses, because that endpoint needs no account."""
REJECTED_BY_PREFIX = "refused by "
"""The prefix of a link's failure reason when one node has rejected the other."""

SELF_ADDRESS_PREFIX = "its address points to this node"
"""The prefix of a link's failure reason when a member advertises an address such as localhost."""

_CONNECT_HINTS = {
    errno.ECONNREFUSED: "connection refused; start that node, or correct the address",
    errno.ETIMEDOUT: "the connection timed out; is the host up, and does the firewall allow the port?",
    errno.EHOSTUNREACH: "no route to that host; is it up, and is the address correct?",
    errno.ENETUNREACH: "that network is unreachable from this host",
    errno.EMFILE: "this process has too many open files; raise its limit (ulimit -n)",
    errno.EACCES: "this host blocks the connection; check its firewall",
    errno.EPERM: "this host blocks the connection; check its firewall",
}
_DNS_HINTS = {
    -2: "unknown host name; correct it, or add it to DNS",
    -3: "the DNS server does not respond",
    -5: "that host name has no address; correct it, or add one to DNS",
}
"""Keyed by the error codes of getaddrinfo(3) on Linux: EAI_NONAME, EAI_AGAIN, EAI_NODATA."""
_BIND_HINTS = {
    errno.EADDRINUSE: "stop the process that listens there, or choose another port",
    errno.EADDRNOTAVAIL: "use an address of this host, or 0.0.0.0 for all interfaces",
    errno.EACCES: "only root may use a port below 1024",
}


def group_by_reason(reasons: Iterable[tuple[str, str]], *, separator: str) -> str:
    """Format (name, reason) pairs as one message, grouping the names that share a reason."""
    names: dict[str, list[str]] = {}
    for name, reason in reasons:
        names.setdefault(reason, []).append(name)
    return "; ".join(f"{', '.join(group)}{separator}{reason}" for reason, group in names.items())


def connect_failure_reason(error: Exception, *, hint_if_running: str = "") -> str:
    """Explain why a connection to a node failed to open, or closed before the response.

    The optional hint is added if the connection was refused, for the case that the remote node is in fact
    running.
    """
    code = error.errno if isinstance(error, OSError) else None
    if code == errno.ECONNREFUSED and hint_if_running:
        return f"{_CONNECT_HINTS[code]}. If it is running, {hint_if_running}"
    if code in _CONNECT_HINTS:
        return _CONNECT_HINTS[code]
    if isinstance(error, TimeoutError):
        return _CONNECT_HINTS[errno.ETIMEDOUT]
    if isinstance(error, ConnectionError):
        return "it closed the connection without a response; it may have stopped, or the port may be wrong"
    return dns_failure_reason(error)


def dns_failure_reason(error: Exception) -> str:
    """Explain why a host name could not be resolved."""
    code = error.errno if isinstance(error, OSError) else None
    if code in _DNS_HINTS:
        return _DNS_HINTS[code]
    if isinstance(error, TimeoutError):
        return "the DNS server does not respond"
    if isinstance(error, UnicodeError):
        return "that is not a valid host name"
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def bind_failure_reason(error: OSError) -> str:
    """Explain why an address could not be bound, with the system's message and a remedy."""
    if error.errno in _DNS_HINTS:
        return dns_failure_reason(error)
    message = (error.strerror or str(error)).partition(" (while ")[0]  # Python's suffix repeats the address
    remedy = _BIND_HINTS.get(error.errno or 0)
    return f"{message}; {remedy}" if remedy else message
