"""SENTINEL: service discovery for clients that are given all nodes as their sentinels.

There is no election. A node that can serve names itself as the master of every service, and one that cannot
declines, so that the client asks its next sentinel. A node does not know the Redis addresses of the others,
so it lists no sentinels or replicas, and never publishes ``+switch-master``. It moves clients away by
closing their connections (``resp/server.py``), after which the specification requires a new discovery.

Source: https://redis.io/docs/latest/develop/reference/sentinel-clients/
"""

from time import monotonic

from kvgossip.model.health import Reaction
from kvgossip.resp.client_state import CommandMode, CommandTable, RedisClient
from kvgossip.resp.replies import CommandError, Reply
from kvgossip.resp.unsupported import unknown_subcommand
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.health import assess
from kvgossip.runtime.node import Node

COMMANDS = CommandTable()
DEFAULT_SERVICE = b"mymaster"
DISCOVERY_WINDOW_S = 2.0
"""A connection counts as a Sentinel client's if its host was given this node's address this recently.

Nothing else tells such a connection from an ordinary one, because discovery uses a separate connection.
"""
DISCOVERING_HOSTS_MAX = 10_000
_SUBCOMMANDS_WITH_SERVICE = (b"get-master-addr-by-name", b"master", b"sentinels", b"replicas", b"slaves")


@COMMANDS.add("sentinel", -2, CommandMode.NO_DATA)
def sentinel(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Reply:
    action = subcommand.lower()
    if action == b"masters" and not arguments:
        # redis-py looks for its service in this list. It tries the next sentinel if the service is missing,
        # but passes most errors on to the application.
        return [] if why_declining(client.node) else [_describe(client, name) for name in _services(client)]
    if action not in _SUBCOMMANDS_WITH_SERVICE or len(arguments) != 1:
        raise unknown_subcommand(client, "sentinel", subcommand)
    if reason := why_declining(client.node):
        # Predis gives up after a null reply or any other error, and node-redis after the flag ``s_down``.
        raise CommandError(f"IDONTKNOW the node {reason}; ask another node")
    if action not in (b"master", b"get-master-addr-by-name"):
        return []
    master = _describe(client, arguments[0])
    return master if action == b"master" else [master[b"ip"], master[b"port"]]


def why_declining(node: Node) -> str | None:
    """Why Sentinel clients should use another node, phrased to follow "the node", or None."""
    finding = assess(node).find(Reaction.DECLINES_SENTINEL)
    return None if finding is None else finding.detail


def uses_sentinel(client: RedisClient) -> bool:
    """Return True if a new connection probably results from a discovery."""
    discovered_s = client.server.discovered_s_by_host.get(client.address[0])
    return discovered_s is not None and monotonic() - discovered_s <= DISCOVERY_WINDOW_S


def _services(client: RedisClient) -> list[bytes]:
    """The names for MASTERS, which has no argument. A client can add its own as its connection's name."""
    names = (DEFAULT_SERVICE, *client.server.advertised, client.labels.get("name"))
    return [name for name in dict.fromkeys(names) if name]


def _describe(client: RedisClient, service: bytes) -> dict[bytes, bytes]:
    """Name this node as the master, and remember that the client's host is about to connect."""
    server = client.server
    server.discovered_s_by_host.pop(client.address[0], None)  # keeps the oldest entry first
    server.discovered_s_by_host[client.address[0]] = monotonic()
    if len(server.discovered_s_by_host) > DISCOVERING_HOSTS_MAX:
        del server.discovered_s_by_host[next(iter(server.discovered_s_by_host))]
    host, port = server.advertised.get(service) or server.advertised.get(b"") or _local_endpoint(client)
    return {
        b"name": service,
        b"ip": host.encode(),
        b"port": b"%d" % port,
        b"runid": client.node.settings.node.encode(),
        b"flags": b"master",
        b"role-reported": b"master",
        b"config-epoch": b"0",
        b"num-slaves": b"0",
        b"num-other-sentinels": b"0",
        b"quorum": b"1",
    }


def _local_endpoint(client: RedisClient) -> Endpoint:
    host, port = client.local_address
    return Endpoint(host.removeprefix("::ffff:"), port)  # an IPv4 client of a dual-stack socket
