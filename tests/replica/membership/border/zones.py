"""Clusters with large zones on simulated time, and what their nodes report."""

from kvgossip.model.ids import ReplicaId
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from tests.replica.gossip.zones.sites import Sites
from tests.replica.manual_replica import kv


def names(zone, count):
    return " ".join(f"{zone}{number}" for number in range(1, count + 1))


def start(layout, **options):
    """Start a cluster, and wait until no node still takes an inner one for part of a border."""
    sites = Sites(layout, delay_ms=40, **options)
    sites.run(10_000)
    sites.crossed.clear()
    return sites


def two_zones(size=6, **options):
    return start(f"{names('a', size)} {names('b', size)}", **options)


def only_links(layout, *links):
    """Return all links between zones, except the given ones such as ``"a5 b6"``."""
    kept, nodes = [set(link.split()) for link in links], layout.split()
    return [
        (one, other) for one in nodes for other in nodes if one[0] != other[0] and {one, other} not in kept
    ]


def views(sites, observer):
    return {view.member.name: view for view in sites[observer].replica.members(sites[observer].now)}


def states(sites, observer, zone):
    return {view.state for name, view in views(sites, observer).items() if name[0] == zone}


def border(sites):
    return {name for name in sites.nodes if not views(sites, name)[name].member.is_inner}


def replica_id(sites, name) -> ReplicaId:
    return views(sites, name)[name].member.replica


def reported(sites, observer, event):
    return {each.fields["member"] for each in sites[observer].events if each.name == event}


def replicate(sites, writer, limit_ms):
    sites.write(writer, [f"{writer}/{sites.ms}"])
    return sites.wait(sites.have_converged, limit_ms)


def request(sites, name, begin, limit_ms=6_000):
    """Return the result of ``begin(replica, now)``."""
    node = sites[name]
    ticket = begin(node.replica, node.now)
    node.perform_effects()
    sites.wait(lambda: ticket in node.results, limit_ms)
    return node.results[ticket]


def write_copies(sites, name, count=Quorum.ALL):
    dot = sites[name].write(kv(f"{name}/{sites.ms}"), b"value").dot
    goal = AckGoal(count)
    return request(sites, name, lambda replica, now: replica.find_copies(dot, now, goal=goal, wait_ms=3_000))


def report_vitals(sites, memory_bytes=1_000):
    for node in sites.nodes.values():
        node.replica.handle_vitals(Vitals(0, memory_bytes, 0), node.now)
        node.perform_effects()
