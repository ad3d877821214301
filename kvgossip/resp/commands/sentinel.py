"""SENTINEL: the discovery of the master and of other sentinels (``resp/failover``). There are no replicas."""

from kvgossip.model.member import Member
from kvgossip.resp.client_state import CommandMode, CommandTable, RedisClient
from kvgossip.resp.failover.coordinator import DEFAULT_SERVICE
from kvgossip.resp.replies import CommandError, Reply
from kvgossip.resp.unsupported import unknown_subcommand
from kvgossip.runtime.addresses.endpoint import Endpoint

COMMANDS = CommandTable()
_SUBCOMMANDS_WITH_SERVICE = (b"get-master-addr-by-name", b"master", b"sentinels", b"replicas", b"slaves")


@COMMANDS.add("sentinel", -2, CommandMode.NO_DATA)
def sentinel(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Reply:
    action, failover = subcommand.lower(), client.server.failover
    if len(arguments) != (action != b"masters") or action not in (b"masters", *_SUBCOMMANDS_WITH_SERVICE):
        raise unknown_subcommand(client, "sentinel", subcommand)
    client.sentinel.become_sentinel_connection()
    failover.refresh()
    if failover.is_master_out_of_reach(client):  # redis-py would hide IDONTKNOW, and no node can do better
        raise CommandError(
            "ERR the master's Redis port is on another host's loopback address; let the nodes' Redis ports"
            " listen on the network, or start them with --redis-master self"
        )
    if action == b"masters":
        # redis-py looks for its service in this list. It tries the next sentinel if the service is missing,
        # but passes most errors on to the application.
        masters = ((name, failover.find_master(client, name)) for name in _services(client))
        return [_describe_master(client, name, *found) for name, found in masters if found]
    (service,) = arguments
    found = failover.find_master(client, service)
    if found is None:
        # Predis gives up after a null reply or any other error, and node-redis after the flag ``s_down``.
        has_no_address = failover.named is not None and failover.is_shared
        reason = (
            "knows no address of the master for this client" if has_no_address else failover.why_declining
        )
        raise CommandError(f"IDONTKNOW the node {reason}; ask another node")
    match action:
        case b"get-master-addr-by-name":
            return [found[1].host.encode(), b"%d" % found[1].port]
        case b"master":
            return _describe_master(client, service, *found)
        case b"sentinels":
            return [
                _describe(peer.name.encode(), peer, at, b"sentinel") for peer, at in _others(client, service)
            ]
    return []


def _services(client: RedisClient) -> list[bytes]:
    """The names for MASTERS, which has no argument. A client can add its own as its connection's name."""
    names = (DEFAULT_SERVICE, *client.server.failover.advertised, client.labels.get("name"))
    return [name for name in dict.fromkeys(names) if name]


def _others(client: RedisClient, service: bytes) -> list[tuple[Member, Endpoint]]:
    """Return the other sentinels: the members that name the same master, and that the client can reach."""
    failover = client.server.failover
    shared = (
        peer for peer in failover.peers.values() if failover.is_shared and peer.redis and peer.redis.is_shared
    )
    return [(peer, address) for peer in shared if (address := failover.address_of(peer, client, service))]


def _describe_master(client: RedisClient, service: bytes, member: Member, at: Endpoint) -> dict[bytes, bytes]:
    return {
        **_describe(service, member, at, b"master"),
        b"role-reported": b"master",
        b"config-epoch": b"0",
        b"num-slaves": b"0",
        b"num-other-sentinels": b"%d" % len(_others(client, service)),
        b"quorum": b"1",
    }


def _describe(name: bytes, member: Member, at: Endpoint, flags: bytes) -> dict[bytes, bytes]:
    """Predis reads the first three fields by position."""
    return {
        b"name": name,
        b"ip": at.host.encode(),
        b"port": b"%d" % at.port,
        b"runid": member.name.encode(),
        b"flags": flags,
    }
