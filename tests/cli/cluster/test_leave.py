"""Real processes: SIGTERM is announced, SIGKILL is not, and a node that comes back is alive."""

import os
import signal
from pathlib import Path

import pytest

from kvgossip import Client
from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import free_addresses
from tests.api.server import memory_node, serving
from tests.cli.commands import Captured
from tests.cli.node_processes import EPHEMERAL_PORTS, ready_url, wait_for_state
from tests.cli.processes import command, read_until, signal_and_wait
from tests.waiting import DEADLINE_S


@pytest.mark.slow
def test_a_terminated_node_has_left_a_killed_one_is_down_and_both_come_back(tmp_path: Path) -> None:
    peer, address = free_addresses(2)
    first_arguments = ("serve", "--listen", "127.0.0.1:0", "--peer-listen", peer, "--node", "n1")
    second_arguments = ("serve", "--listen", "127.0.0.1:0", "--peer-listen", address, "--node", "n2")
    restart_flags = ("--seeds", peer, "--data-dir", tmp_path / "data")
    quick_probes = {"KVGOSSIP_TUNING_PROBE_INTERVAL_MS": "200", "KVGOSSIP_TUNING_PROBE_TIMEOUT_MS": "80"}
    with command(*first_arguments, env=quick_probes) as first:
        url = ready_url(first)
        for number, state in ((signal.SIGTERM, "left"), (signal.SIGKILL, "down")):
            with command(*second_arguments, *restart_flags) as second:
                read_until(second, "is ready")
                wait_for_state(url, "n2", "alive")
                assert signal_and_wait(second, number) == (0 if number is signal.SIGTERM else -number)
            wait_for_state(url, "n2", state)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--wait", "3m")])
def test_a_single_node_leaves_after_a_failed_join(
    flags: tuple[str, ...], tmp_path: Path, capsys: Captured
) -> None:
    with command("serve", *EPHEMERAL_PORTS, "--data-dir", tmp_path / "data") as node:
        url = ready_url(node)
        assert main(["set", "a", "1", "--url", url]) == 0
        assert main(["join", *free_addresses(1), "--url", url]) == 0
        assert main(["leave", *flags, "--url", url]) == 0
        assert "its data directory" in capsys.readouterr().err


@pytest.mark.slow
def test_leave_wait_times_out_in_a_partition_and_then_drains_over_a_slow_link(
    tmp_path: Path, capsys: Captured
) -> None:
    """The backlog takes eight seconds at the limit, which is more than a plain leave allows."""
    with serving(memory_node("hq", zone="hq", allow_faults=True)) as hq:
        [peer] = free_addresses(1)
        flags = ("serve", "--listen", "127.0.0.1:0", "--peer-listen", peer, "--node", "branch")
        flags += ("--zone", "branch", "--repair-bandwidth", "400kbit", "--data-dir", tmp_path / "data")
        flags += ("--seeds", hq.node.peer_bound)
        with command(*flags) as branch:
            url = ready_url(branch)
            assert main(["set", "first", "1", "--url", url]) == 0
            assert main(["check", "--members", "2", "--wait", "3m", "--url", url]) == 0
            hq.loop.call_soon_threadsafe(lambda: hq.node.faults.replace(to=[peer], from_=[peer]))
            with Client(url) as client:
                for number in range(100):
                    client.set(f"k{number}", os.urandom(4_000))
            assert main(["leave", "--wait", "200ms", "--url", url]) == 7
            assert "branch keeps running" in capsys.readouterr().err
            assert main(["set", "last", "1", "--url", url]) == 0
        with command(*flags) as branch:  # after a crash, only anti-entropy can deliver the backlog
            url = ready_url(branch)
            hq.loop.call_soon_threadsafe(lambda: hq.node.faults.replace(to=[], from_=[]))
            assert main(["leave", "--wait", "2m", "--url", url]) == 0
            assert branch.wait(DEADLINE_S) == 0
        assert hq.get("/v1/kv?count").json()["count"] == 102
