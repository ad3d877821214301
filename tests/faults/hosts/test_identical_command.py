"""The same command on each machine forms a cluster: ``kvgossip serve --data-dir DIR --seeds …``."""

from pathlib import Path

import pytest

from tests.faults.virtual_hosts import CLOUD_NAT, HOME_NAT, Machine, converged, machines
from tests.releases.release import RELEASES
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

DEBIAN = "127.0.1.1 {me}\n"
ALL = "{0} n1\n{1} n2\n{2} n3\n"


def check_healthy(cluster_hosts: list[Machine]) -> None:
    """Check that writes replicate between all nodes, and that none was marked down or rejected."""
    for number, machine in enumerate(cluster_hosts):
        assert machine.run("set", f"from{number}", "hello").returncode == 0
    converged(cluster_hosts)
    for machine in cluster_hosts:
        assert machine.run("get", "from0").stdout == "hello"
        for event_name in ("member-down", "peer-refused", "library", "internal-error"):
            assert not machine.events(event_name)


@pytest.mark.parametrize(
    ("host_names", "hosts", "seeds"),
    [
        (("box1", "box2", "box3"), "", "198.18.0.1,198.18.0.2,198.18.0.3"),
        (("n1", "n2", "n3"), ALL, "n1,n2,n3"),
        (("n1", "n2", "n3"), DEBIAN + ALL, "n1,n2,n3"),
        (("debian", "debian", "debian"), DEBIAN, "198.18.0.1,198.18.0.2,198.18.0.3"),
        (("debian", "debian", "debian"), DEBIAN, "198.18.0.1"),
        (("n1", "n2", "n3"), "{0} kv\n{1} kv\n{2} kv\n", "kv"),
        (("box1", "box2", "box3"), "", "fd78::1,fd78::2,fd78::3"),
    ],
    ids=["addresses", "names", "names-on-debian", "one-host-name", "one-seed", "one-name-for-all", "ipv6"],
)
def test_three_machines(tmp_path: Path, host_names: tuple[str, ...], hosts: str, seeds: str) -> None:
    with machines(tmp_path, host_names, hosts=hosts) as cluster_hosts:
        for machine in cluster_hosts:
            machine.serve_open("--seeds", seeds)
        converged(cluster_hosts)
        check_healthy(cluster_hosts)
        for machine in cluster_hosts:
            (chosen,) = machine.events("advertised")
            print(chosen["reason"])


@pytest.mark.parametrize(
    ("inside", "host_names", "flags"),
    [
        (CLOUD_NAT, ("box1", "box2", "box3"), ()),
        (HOME_NAT, ("box", "box", "box"), ()),
        (HOME_NAT, ("0a1b", "2c3d", "4e5f"), ("--peer-listen", ":7701")),
    ],
    ids=["in-clouds", "at-home", "in-containers"],
)
def test_three_machines_behind_address_translation(
    tmp_path: Path, inside: tuple[str, ...], host_names: tuple[str, ...], flags: tuple[str, ...]
) -> None:
    """The routers forward port 7701. Containers with published ports are in the same situation."""
    secret = tmp_path / "secret"
    secret.write_text("a secret that three machines share")
    with machines(tmp_path, host_names, inside=inside) as cluster_hosts:
        for machine in cluster_hosts:
            machine.serve("--seeds", "198.18.0.1,198.18.0.2,198.18.0.3", "--secret-file", str(secret), *flags)
        converged(cluster_hosts)
        assert cluster_hosts[0].run("set", "key", "value").returncode == 0
        converged(cluster_hosts)
        if inside is CLOUD_NAT:  # nodes with equal addresses may briefly mark each other down
            assert not any(machine.events("member-down") for machine in cluster_hosts)


def test_a_node_behind_address_translation_may_start_last(tmp_path: Path) -> None:
    """It then opens all its links itself, so no peer connects to its public address."""
    with machines(tmp_path, ("box1", "box2", "box3"), inside=CLOUD_NAT) as cluster_hosts:
        *others, last = cluster_hosts
        seeds = ("--seeds", "198.18.0.1,198.18.0.2,198.18.0.3")
        for machine in others:
            machine.serve_open(*seeds, "--advertise-peer", f"{machine.address}:7701")
        until(lambda: all(machine.events("waiting-for-seeds") for machine in others), "they wait for it")
        last.serve_open(*seeds)
        converged(cluster_hosts)
        check_healthy(cluster_hosts)


def test_node_of_the_last_release_can_join(tmp_path: Path) -> None:
    seeds = "198.18.0.1:7701,198.18.0.2:7701,198.18.0.3:7701"
    with machines(tmp_path, ("box1", "box2", "box3")) as cluster_hosts:
        old, *others = cluster_hosts
        old.program = RELEASES[-1].build(tmp_path).python("-m", "kvgossip")
        old.serve_open("--seeds", seeds)
        for machine in others:
            machine.serve_open("--seeds", seeds)
        converged(cluster_hosts)
        check_healthy(cluster_hosts)


def test_advertised_loopback_address_is_reported_on_both_sides_with_a_remedy(tmp_path: Path) -> None:
    """Two such nodes have one address, so only one of them gets a link."""
    with machines(tmp_path, ("box1", "box2", "box3")) as cluster_hosts:
        hub, *hidden = cluster_hosts
        hub.serve_open("--seeds", "198.18.0.1")
        for machine in hidden:
            machine.serve_open("--seeds", "198.18.0.1", "--peer-listen", "127.0.0.1:7701")
        until(lambda: hub.events("loopback-advertised") and hub.events("peer-refused"), "it says so")
        until(lambda: any(machine.events("loopback-advertised") for machine in hidden), "one says so")
        until(lambda: any(machine.events("peer-refused") for machine in hidden), "the other one says so")
        for machine in cluster_hosts:
            for event in machine.events("loopback-advertised") + machine.events("peer-refused"):
                assert "with --seeds and without --peer-listen" in event["reason"]
            assert "kvgossip forget" not in machine.run("check").stdout
        rejected = {event["peer"] for event in hub.events("peer-refused")}
        assert rejected <= {machine.address for machine in hidden}, "they are not on the machine of the hub"
