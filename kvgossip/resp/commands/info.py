"""INFO and ROLE, with the fields that monitoring tools such as redis_exporter and ``redis-cli --stat`` read.

Every node accepts writes, so each calls itself a master without replicas, except to a Sentinel client that
belongs elsewhere. Memory and CPU are those of the whole process.
"""

import os
import resource
import sys
from contextlib import suppress

from kvgossip.model.pubsub import TopicKind
from kvgossip.resp.client_state import CommandMode, CommandTable, RedisClient
from kvgossip.resp.replies import Reply, verbatim
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.telemetry.resource_usage import resident_bytes
from kvgossip.service.completeness import can_report_absence
from kvgossip.service.keyspace.keyspace import Steps
from kvgossip.service.keyspace.listing import measure_databases
from kvgossip.service.version_check import RELEASE

COMMANDS = CommandTable()
REDIS_VERSION = "7.2.4"
"""The Redis version whose replies are emulated. Clients use it to decide which commands to send."""
Fields = dict[str, object]
_MAXRSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1_024


@COMMANDS.add("role", 1, CommandMode.NO_DATA)
def role(client: RedisClient) -> Reply:
    """Claim to be a replica if that makes a Sentinel client discover again, and a master otherwise."""
    if not client.server.failover.is_misplaced(client):
        return [b"master", 0, []]  # the replication offset and the replicas
    master = _master_address(client)
    if master is None:
        return [b"slave", b"", 0, b"connect", -1]
    return [b"slave", master.host.encode(), master.port, b"connected", 0]


@COMMANDS.add("info", -1, CommandMode.NO_DATA)
def info(client: RedisClient, *section_names: bytes) -> Steps[Reply]:
    node = client.node
    requested = set()
    for section_name in section_names:
        requested.add(section_name.lower())
        yield
    is_all = not requested or not requested.isdisjoint((b"all", b"default", b"everything"))
    usage = resource.getrusage(resource.RUSAGE_SELF)
    sections: dict[str, Fields] = {
        "Server": _server(client),
        "Clients": _clients(client),
        "Memory": {
            **_memory(usage.ru_maxrss * _MAXRSS_UNIT_BYTES),
            "number_of_cached_scripts": len(client.server.scripts),
        },
        "Persistence": {
            "loading": int(not node.is_ready),
            "aof_enabled": int(node.settings.data_dir is not None),
            "aof_rewrite_in_progress": 0,
            "rdb_bgsave_in_progress": 0,
        },
        "Stats": _stats(client),
        "Replication": {**_role(client), "connected_slaves": 0, "master_repl_offset": 0},
        "CPU": {"used_cpu_sys": f"{usage.ru_stime:.6f}", "used_cpu_user": f"{usage.ru_utime:.6f}"},
        "Errorstats": {
            f"errorstat_{code}": f"count={count}" for code, count in node.measures.redis_errors.items()
        },
        "Cluster": {"cluster_enabled": 0},
    }
    if not can_report_absence(client.keyspace.caller):
        # An empty Keyspace section would mean that there are no keys.
        sections["Persistence"]["data_incomplete"] = 1
    elif is_all or b"keyspace" in requested:
        sections["Keyspace"] = yield from _keyspace(client)
    texts = [
        f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        for title, fields in sections.items()
        if is_all or title.lower().encode() in requested
    ]
    return verbatim("\r\n".join(texts))


def _master_address(client: RedisClient) -> Endpoint | None:
    failover = client.server.failover
    return None if failover.named is None else failover.address_of(failover.named, client, b"")


def _role(client: RedisClient) -> Fields:
    if not client.server.failover.is_misplaced(client):
        return {"role": "master"}
    master = _master_address(client)
    return {
        "role": "slave",
        "master_host": "" if master is None else master.host,
        "master_port": 0 if master is None else master.port,
        "master_link_status": "down" if master is None else "up",
    }


def _server(client: RedisClient) -> Fields:
    uptime_s = (client.node.now().monotonic_ms - client.node.created_ms) // 1_000
    return {
        "redis_version": REDIS_VERSION,
        "server_name": "kvgossip",
        "kvgossip_version": RELEASE,
        "redis_mode": "standalone",
        "os": sys.platform,
        "arch_bits": sys.maxsize.bit_length() + 1,
        "process_id": os.getpid(),
        "tcp_port": client.local_address[1],
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86_400,
    }


def _clients(client: RedisClient) -> Fields:
    return {
        "connected_clients": len(client.server.clients),
        "maxclients": client.node.connection_limits.connections_max,
        "blocked_clients": client.server.blocked_count,
        "pubsub_clients": client.server.subscriber_count,
    }


def _memory(peak_bytes: int) -> Fields:
    used_bytes = peak_bytes
    with suppress(OSError):  # only Linux reports the current size
        used_bytes = resident_bytes()
    sizes = {
        "used_memory": used_bytes,
        "used_memory_rss": used_bytes,
        "used_memory_peak": max(peak_bytes, used_bytes),
    }
    readable_sizes = {f"{name}_human": f"{size / 2**20:.2f}M" for name, size in sizes.items()}
    return {**sizes, **readable_sizes, "maxmemory": 0, "maxmemory_policy": "noeviction"}


def _stats(client: RedisClient) -> Fields:
    metrics = client.node.measures
    topics = client.server.broker.subscribers.local
    return {
        "total_connections_received": metrics.redis_connections["accepted"],
        "total_commands_processed": metrics.redis_commands.total(),
        "total_error_replies": metrics.redis_errors.total(),
        "rejected_connections": metrics.redis_connections["rejected"],
        "expired_keys": client.server.expired_count,
        "evicted_keys": 0,
        "pubsub_channels": len(topics[TopicKind.CHANNEL]),
        "pubsub_patterns": len(topics[TopicKind.PATTERN]),
        "nx_writes_lost": client.node.nx_conflicts.lost_count,
    }


def _keyspace(client: RedisClient) -> Steps[Fields]:
    if not client.node.is_ready:
        return {}
    sizes = yield from measure_databases(client.keyspace)
    return {f"db{number}": "keys={},expires={},avg_ttl={}".format(*size) for number, size in sizes.items()}
