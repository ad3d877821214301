"""The exception tree: whose fault it was, and what it left behind.

Three faults, three fates: our own caller (raise, nothing changed), a peer (count, log, go on; nothing
changed), the disk (say so loudly, stop acknowledging).

At the end are the causes of errors of the network, in words that tell an operator where to look.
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
    """Our own caller broke the contract. State is unchanged."""


class LimitError(LocalError):
    """A request exceeded a limit. State is unchanged; the message names the limit."""

    def __init__(self, message: str, *, limit: str, limit_value: int) -> None:
        super().__init__(message)
        self.limit = limit
        self.limit_value = limit_value


class KeyNameError(LocalError):
    """A key is empty or not UTF-8. State is unchanged."""


class ContextError(LocalError):
    """A causal context is malformed, forged, or belongs to another key. State is unchanged."""


class TokenError(LocalError):
    """A token of a watch that this cluster did not give out."""


class RemoteError(KvGossipError):
    """A peer broke the protocol. State is unchanged; the message was ignored."""


class EncodingError(RemoteError):
    """Bytes are not a canonical entry, clock, member or message. State is unchanged."""


class StoreError(KvGossipError):
    """The disk failed or lied. Stop acknowledging; do not guess."""


class CommitRefusedError(StoreError):
    """A batch was certainly not stored. The store is as it was before the batch."""


class StoreFullError(CommitRefusedError):
    """There is no space for a batch. The store is as it was before the batch."""


class OutcomeUnknownError(StoreError):
    """A batch may or may not survive (its sync failed). Take no more writes until a restart."""


class CorruptRowError(StoreError):
    """A row at rest cannot be read. The row is named; nothing was guessed."""


class ReadFailedError(CorruptRowError):
    """The disk does not let a row be read now: too many open files, a stale mount. The row may be whole."""


class DamagedError(StoreError):
    """The database is damaged, and was left as it is. ``reason`` is what the library said."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(
            f"the database in {path} is damaged, and was left unchanged: {reason.rstrip('. ')}. `kvgossip"
            f" repair --data-dir {quote(path)}` recovers what is readable, and the peers supply the rest"
        )
        self.reason = reason


class BackupError(KvGossipError):
    """A file is not a whole backup, or not one that this version can read. The message says why."""


PEER_PORT_BANNER = "Only kvgossip nodes connect here."
"""How a node's port for other nodes answers everybody else. Commands know the port by these words."""
READ_ONLY_PREFIX = "this node refuses writes: "
"""How ``/readyz`` tells everybody that a node is read-only. The reason follows."""
INCOMPLETE_DATA_PREFIX = "this node may lack data: it "
"""How ``/readyz`` tells everybody that a node serves, and is not whole. The reason follows."""
REJECTED_BY_PREFIX = "refused by "
"""How the reason begins if there is no link because two nodes refuse each other."""

SELF_ADDRESS_PREFIX = "its address leads to this node itself"
"""How the reason begins if a member advertises what each machine takes for its own."""

_CONNECT_HINTS = {
    errno.ECONNREFUSED: "nothing listens there; start that node, or correct the address",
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
"""By the numbers that getaddrinfo(3) returns on Linux: EAI_NONAME, EAI_AGAIN, EAI_NODATA."""
_BIND_HINTS = {
    errno.EADDRINUSE: "stop the process that listens there, or choose another port",
    errno.EADDRNOTAVAIL: "use an address of this host, or 0.0.0.0 for all interfaces",
    errno.EACCES: "only root may use a port below 1024",
}


def group_by_reason(reasons: Iterable[tuple[str, str]], *, separator: str) -> str:
    """One text for pairs of a name and a reason. Those with one reason stand together before it."""
    names: dict[str, list[str]] = {}
    for name, reason in reasons:
        names.setdefault(reason, []).append(name)
    return "; ".join(f"{', '.join(group)}{separator}{reason}" for reason, group in names.items())


def connect_failure_reason(error: Exception, *, hint_if_running: str = "") -> str:
    """Why a connection to a node did not open, or broke before the answer.

    ``if_it_runs``: what may be wrong if a node on another machine runs, and its port is closed from here.
    """
    code = error.errno if isinstance(error, OSError) else None
    if code == errno.ECONNREFUSED and hint_if_running:
        return f"{_CONNECT_HINTS[code]}. If it is running, {hint_if_running}"
    if code in _CONNECT_HINTS:
        return _CONNECT_HINTS[code]
    if isinstance(error, TimeoutError):
        return _CONNECT_HINTS[errno.ETIMEDOUT]
    if isinstance(error, ConnectionError):
        return "it closed the connection without a response; is this the right port?"
    return dns_failure_reason(error)


def dns_failure_reason(error: Exception) -> str:
    """Why no address was found behind a name."""
    code = error.errno if isinstance(error, OSError) else None
    if code in _DNS_HINTS:
        return _DNS_HINTS[code]
    if isinstance(error, TimeoutError):
        return "the DNS server does not respond"
    if isinstance(error, UnicodeError):
        return "that is not a valid host name"
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def bind_failure_reason(error: OSError) -> str:
    """Why a process cannot listen at an address: the system's words, and what to do."""
    if error.errno in _DNS_HINTS:
        return dns_failure_reason(error)
    message = (error.strerror or str(error)).partition(" (while ")[0]  # what Python adds repeats the address
    remedy = _BIND_HINTS.get(error.errno or 0)
    return f"{message}; {remedy}" if remedy else message
