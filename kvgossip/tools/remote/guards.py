"""The checks that ``apply`` and ``mirror`` make before they trust an account or a node.

Both commands conclude from a listing that a key is absent or unchanged. That conclusion is wrong if the
account sees only a part of the prefix, if the node is incomplete, or if the node is cut off.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.errors import INCOMPLETE_DATA_PREFIX, READ_ONLY_PREFIX
from kvgossip.model.permissions import Action, Permission, Permissions
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.client import Client, ClientOperation
from kvgossip.tools.remote.readiness import read_warnings

STALENESS_S_MAX = 5.0
"""A node that is asked continually synchronizes this often, which costs two small messages if it is idle."""
SYNC_WAIT_S = 2.0


class CutOff(NamedTuple):
    reason: str
    """A sentence that starts with the node's URL."""
    duration_s: float | None
    """The time since the node last synchronized, or None if that is unknown."""


def check_usable(client: Client, action: Action, prefixes: Sequence[str]) -> Permissions:
    """Run ``check_complete`` and ``check_permissions``, and return the account's permissions."""
    check_complete(client, action)
    return check_permissions(client, action, prefixes)


def check_complete(client: Client, action: Action) -> None:
    """Raise ``CommandError`` unless the node can serve ``action``, and is not known to lack data."""
    for warning in read_warnings(client.probe_readiness()):
        blocks_writes = action is Action.WRITE and warning.startswith(READ_ONLY_PREFIX)
        if blocks_writes or warning.startswith(INCOMPLETE_DATA_PREFIX):
            raise CommandError(f"{client.url}: {warning}", ExitCode.UNHEALTHY)


def check_permissions(client: Client, action: Action, prefixes: Sequence[str]) -> Permissions:
    """Raise ``CommandError`` unless the account may do ``action`` on the whole of each prefix.

    A listing would not reveal a permission on only part of a prefix, because it omits the other keys
    silently. Return the account's permissions.
    """
    try:
        permissions = Permissions(map(Permission.parse, client.read_account()["rights"]))
    except ValueError, KeyError:
        raise CommandError(f"{client.url} is not a kvgossip node; correct the URL", ExitCode.USAGE) from None
    for prefix in prefixes:
        required = Permission(action, prefix)
        if not permissions.allows(required):
            raise CommandError(
                f"{client.url}: the account lacks the permission '{required}'; grant it, or change --prefix"
            )
    return permissions


def find_cut_off(
    client: Client, prefix: str, *, staleness_s: float = STALENESS_S_MAX, wait_s: float = SYNC_WAIT_S
) -> CutOff | None:
    """Return why the node is cut off, or None if it has synchronized with a peer within ``staleness_s``.

    This is one read with bounded staleness, so it needs only read permission on ``prefix``, and a cluster of
    one node always passes. A node whose data is older starts an anti-entropy round, and the call blocks for
    up to ``wait_s`` until that completes. A ``staleness_s`` of 0 therefore detects a partition that has only
    just begun. ``client`` must have a single URL, or it would fail over. Raises ``CommandError`` if the node
    does not respond or is not ready.
    """
    wait_s = min(wait_s, client.pool.timeout_s / 2)
    get = ClientOperation("get", "kv", prefix or "-", duration=f"{staleness_s:.3f}", max_wait=f"{wait_s:.3f}")
    reply = client.perform(get)
    if reply.problem != "stale":
        if reply.status >= 500:
            raise reply.to_command_error()
        return None
    if "majority" in reply.detail:
        return CutOff(f"{client.url} has not synchronized with a majority of its cluster", None)
    age = re.search(r"([\d.]+) s old", reply.detail)
    duration_s = float(age[1]) if age else None
    period = "since it started" if duration_s is None else f"for {duration_s:.0f} s"
    return CutOff(f"{client.url} has not synchronized with any peer {period}", duration_s)
