"""The routes of operators: the node, its cluster, and what happens there."""

from kvgossip.api.admin import (
    account,
    aggregate,
    backup,
    cluster,
    compact,
    faults,
    member_events,
    metrics,
    status,
)
from kvgossip.api.admin import gc as retirement
from kvgossip.api.admin import peer_sampling as gossip
from kvgossip.api.http import health
from kvgossip.api.http.problem import Problem
from kvgossip.api.keys import write_acks as copies
from kvgossip.api.routes.adapters import Handler, named, plain, with_query
from kvgossip.api.routes.route import ANY_ACCOUNT, NOBODY_ASKS, OBSERVE, OPERATE, Good, Route, reading
from kvgossip.api.streaming_response import EVENTS_MEDIA
from kvgossip.model.permissions import Act

_BODY = (Problem.REQUEST_TIMEOUT, Problem.UNKNOWN_EXPECTATION)


def _json(status_code: int, description: str, schema: str = "Object") -> Good:
    return Good(status_code, description, schema=schema)


def _text(description: str) -> Good:
    return Good(200, description, (), "text/plain", "")


def _events(path: str, handler: Handler, summary: str) -> tuple[Route, ...]:
    stream = Good(200, "A stream of server-sent events", (), EVENTS_MEDIA, "")
    problems = (Problem.TOO_MANY_LISTENERS, Problem.NOT_READY)
    return reading(path, plain(handler), OBSERVE, summary, stream, problems=problems)


OF_OPERATORS: tuple[Route, ...] = (
    *reading(
        "/v1/backup",
        with_query(backup.get),
        (Act.OPERATE, Act.READ),
        "Stream a point-in-time backup of this node",
        Good(
            200,
            "A backup in the format that `kvgossip restore` reads",
            (),
            "application/octet-stream",
            "",
        ),
        problems=(
            Problem.TOO_MANY_BACKUPS,
            Problem.OVERLOADED,
            Problem.ROW_UNREADABLE,
            Problem.NOT_READY,
            Problem.BAD_PARAMETER,
        ),
        query=(backup.ALLOW_PARTIAL,),
    ),
    *reading(
        "/livez",
        plain(health.livez),
        NOBODY_ASKS,
        "Check liveness",
        _text("The process is working"),
        problems=(Problem.NOT_READY,),
    ),
    *reading(
        "/readyz",
        plain(health.readyz),
        NOBODY_ASKS,
        "Check readiness",
        _text("The node is ready to serve clients"),
        problems=(Problem.NOT_READY,),
    ),
    *reading(
        "/metrics",
        plain(metrics.get),
        OBSERVE,
        "Get Prometheus metrics",
        _text("The metrics"),
        Good(200, "The metrics", (), "application/openmetrics-text", ""),
    ),
    *reading(
        "/v1/account",
        plain(account.get),
        ANY_ACCOUNT,
        "Get the caller's account name and permissions",
        _json(200, "The account name and permissions"),
    ),
    *reading(
        "/v1/status",
        plain(status.get),
        OBSERVE,
        "Get the status of this node",
        _json(200, "The status of this node", "Status"),
    ),
    *reading(
        "/v1/writes/{dot}",
        named(copies.get),
        OBSERVE,
        "Check which nodes have a write",
        _json(200, "The result for each node", "Copies"),
        problems=(Problem.BAD_DOT, Problem.NOT_READY),
    ),
    *reading(
        "/v1/cluster/members",
        plain(cluster.members),
        OBSERVE,
        "List the nodes of the cluster",
        _json(200, "The list of nodes", "Members"),
    ),
    *reading(
        "/v1/cluster/aggregate",
        with_query(aggregate.get),
        OBSERVE,
        "Get the cluster-wide sum, average, minimum and maximum of a metric",
        _json(200, "The latest estimate", "Aggregate"),
        problems=(Problem.BAD_PARAMETER, Problem.NOT_READY),
        query=aggregate.PARAMETERS,
    ),
    *reading(
        "/v1/cluster/check",
        plain(cluster.check),
        OBSERVE,
        "Check whether all nodes hold the same data",
        _json(200, "Whether the cluster has converged, and the root hash of each node"),
    ),
    *reading(
        "/v1/cluster/retirement",
        plain(retirement.get),
        OBSERVE,
        "Get the status of tombstone garbage collection",
        _json(200, "The remaining tombstones, and the nodes that block their removal"),
    ),
    Route(
        "POST",
        "/v1/cluster/retirement",
        plain(retirement.get),
        OPERATE,
        "Get the status of tombstone garbage collection (same as GET; collection is automatic)",
        (_json(200, "The remaining tombstones, and the nodes that block their removal"),),
    ),
    *_events("/v1/cluster/events", member_events.every, "Stream membership events"),
    Route(
        "POST",
        "/v1/cluster/forget/{node}",
        named(cluster.forget),
        OPERATE,
        "Remove a node that is down or has left from the cluster",
        (_json(200, "The nodes that were removed"),),
        (Problem.UNKNOWN_MEMBER, Problem.MEMBER_PRESENT, Problem.NOT_READY),
    ),
    Route(
        "POST",
        "/v1/cluster/join/{node}",
        named(cluster.join),
        OPERATE,
        "Merge this cluster with the cluster of another node",
        (_json(202, "This node will contact the other node"),),
        (Problem.BAD_PARAMETER, Problem.NOT_READY),
    ),
    Route(
        "POST",
        "/v1/cluster/declare-complete",
        plain(cluster.declare_complete),
        OPERATE,
        "Accept this node's incomplete copy of the data as complete",
        (_json(200, "The copy counts as complete. `was_incomplete` tells whether that is a change"),),
        (
            Problem.NOT_READY,
            Problem.READ_ONLY,
            Problem.DISK_FAILED,
            Problem.DISK_FULL,
            Problem.OUTCOME_UNKNOWN,
        ),
    ),
    Route(
        "POST",
        "/v1/cluster/leave",
        with_query(cluster.leave),
        OPERATE,
        "Make this node leave the cluster and shut down",
        (
            _json(
                202,
                "The node has left and will exit. `unreplicated` counts the writes that no peer acknowledged",
            ),
        ),
        (Problem.BAD_PARAMETER, Problem.NOT_DRAINED),
        query=(cluster.DRAIN,),
    ),
    *reading(
        "/v1/compact",
        plain(compact.get),
        OBSERVE,
        "Get the compaction status and an estimate of the reclaimable space",
        _json(200, "The compaction status"),
        problems=(Problem.NOT_READY,),
    ),
    Route(
        "POST",
        "/v1/compact",
        plain(compact.post),
        OPERATE,
        "Start a compaction to reclaim the disk space of deleted and overwritten values",
        (_json(202, "The sequence number of the scheduled compaction"),),
        (Problem.NOT_READY,),
    ),
    Route(
        "PUT",
        "/v1/cluster/tags",
        plain(cluster.tags),
        OPERATE,
        "Replace the tags of this node",
        (_json(200, "The new tags"),),
        (Problem.BAD_TAGS, *_BODY, Problem.NOT_READY),
        body=("application/json", "Tags"),
    ),
    *reading(
        "/gossip/init",
        plain(gossip.init),
        OBSERVE,
        "List the nodes that this node knew at startup",
        _json(200, "The list of nodes", "Members"),
        problems=(Problem.NOT_READY,),
    ),
    *reading(
        "/gossip/get-peer",
        plain(gossip.get_peer),
        OBSERVE,
        "Get a random healthy peer",
        _json(200, "The selected peer", "Sample"),
        problems=(Problem.NO_PEER, Problem.NOT_READY),
    ),
    *_events("/gossip/on-join", member_events.on_join, "Stream events for nodes that join"),
    *_events("/gossip/on-alive", member_events.on_alive, "Stream events for nodes that become alive"),
    *_events("/gossip/on-dead", member_events.on_dead, "Stream events for nodes that go down"),
    *_events(
        "/gossip/on-change",
        member_events.on_change,
        "Stream events for nodes whose metadata changes",
    ),
    *reading(
        "/v1/faults",
        with_query(faults.get),
        OBSERVE,
        "Get the fault injection rules and recent updates (requires --allow-faults)",
        _json(200, "The current fault injection rules"),
        problems=(Problem.BAD_PARAMETER,),
        query=faults.PARAMETERS,
    ),
    Route(
        "POST",
        "/v1/faults",
        plain(faults.post),
        OPERATE,
        "Replace the fault injection rules (requires --allow-faults)",
        (_json(200, "The current fault injection rules"),),
        (Problem.BAD_FAULTS, *_BODY),
        body=("application/json", "Rules"),
    ),
    Route(
        "DELETE",
        "/v1/faults",
        plain(faults.delete),
        OPERATE,
        "Remove all fault injection rules (requires --allow-faults)",
        (_json(200, "The current fault injection rules"),),
    ),
)
