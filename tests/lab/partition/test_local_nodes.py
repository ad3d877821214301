"""``kvgossip bench partition`` with nodes of its own, which leave nothing behind however it ends."""

import asyncio
import json
import signal
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from kvgossip.cli.lab import partition
from kvgossip.cli.main import main
from kvgossip.config import Profile, Tuning
from kvgossip.lab import local_cluster
from kvgossip.lab.local_cluster import ClusterError, LocalCluster
from kvgossip.lab.partition import local_nodes
from kvgossip.lab.partition.local_nodes import LocalTarget
from kvgossip.lab.partition.tasks import Progress
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.cli.commands import Captured, exit_code
from tests.cli.processes import command, signal_and_wait
from tests.lab.leftovers import check_nothing_is_left
from tests.lab.partition.nodes import RunningCluster
from tests.waiting import DEADLINE_S


@pytest.mark.linux
@pytest.mark.slow
def test_the_differences_cross_the_emulated_link_compressed(tmp_path: Path) -> None:
    size = ("--nodes", 3, "--keys", 600, "--differences", 600, "--duration", "8s")
    link = ("--rtt", "40ms", "--bandwidth", "2Mbit", "--loss", "10%")
    with command("bench", "partition", *size, *link, "-o", "json", env={"TMPDIR": str(tmp_path)}) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == ExitCode.OK, err
    result = json.loads(out)
    assert result["is_correct"]
    assert result["parameters"]["link"]["bytes_per_s"] == 250_000
    assert result["parameters"]["link"]["loss"] == 0.1
    assert result["parameters"]["zones"] == 2
    figures = result["median"]
    assert figures["link_lost_segments"] > 0
    assert figures["link_bytes"] > figures["differing_bytes"] / 10
    assert figures["sent_bytes"] < 0.9 * figures["uncompressed_bytes"]
    check_nothing_is_left(tmp_path)


@pytest.mark.linux
@pytest.mark.slow
@pytest.mark.parametrize(("signum", "step"), [(signal.SIGINT, "Starting"), (signal.SIGTERM, "Changing")])
def test_an_interrupted_run_leaves_nothing(tmp_path: Path, signum: signal.Signals, step: str) -> None:
    flags = ("--nodes", 2, "--keys", 10, "--duration", "1h", "--rtt", "10ms")
    with command("bench", "partition", *flags, env={"TMPDIR": str(tmp_path)}) as process:
        assert process.stderr is not None
        assert any(line.startswith(step) for line in process.stderr)
        assert signal_and_wait(process, signum) == ExitCode.INTERRUPTED
        assert process.stderr.read() == ""
    check_nothing_is_left(tmp_path)


@pytest.mark.slow
def test_a_sweep_of_the_mechanism_changes_what_delivers_the_entries(tmp_path: Path) -> None:
    size = ("--nodes", 2, "--keys", 100, "--differences", "20%", "--duration", "200ms", "--runs", 1)
    flags = ("--vary", "mechanism=rumors,anti-entropy", "--anti-entropy-interval", "200ms", "-o", "json")
    with command("bench", "partition", *size, *flags, env={"TMPDIR": str(tmp_path)}) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == ExitCode.OK, err
    result = json.loads(out)
    assert (result["source"], result["is_complete"], result["is_correct"]) == ("measured", True, True)
    rumors, alone = result["points"]
    for point in (rumors, alone):
        tuning, figures = point["parameters"]["tuning"], point["median"]
        assert (tuning["mechanism"], tuning["exchange_interval_ms"]) == (point["values"]["mechanism"], 200)
        assert (figures["differing_keys"], figures["verified_keys"]) == (20, 102)
    assert alone["median"]["rumors_entries"] == 0
    assert alone["median"]["anti_entropy_entries"] >= 20
    check_nothing_is_left(tmp_path)


def start_on_a_taken_port(address: str, index: int, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Start one node, whose first attempt gets ``address`` for its API (0) or its peers (1).

    Return the peer address and the URL of the node that was provided.
    """
    free_addresses, taken = local_cluster.free_addresses, [address]

    def choose(count: int) -> list[str]:
        addresses = free_addresses(count)
        addresses[index] = taken.pop() if taken else addresses[index]
        return addresses

    async def start() -> list[str]:
        async with LocalTarget(1, None, DEADLINE_S).open(Progress()) as cluster:
            return [(await cluster.nodes[0].status()).peer, str(cluster.nodes[0].url)]

    monkeypatch.setattr(local_cluster, "free_addresses", choose)
    return asyncio.run(start())


@pytest.mark.slow
def test_a_run_whose_port_was_taken_is_retried_a_limited_number_of_times(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        assert address not in start_on_a_taken_port(address, 1, monkeypatch)
        monkeypatch.setattr(local_nodes, "START_ATTEMPTS", 1)
        with pytest.raises(CommandError, match="already in use"):
            start_on_a_taken_port(address, 1, monkeypatch)


@pytest.mark.slow
def test_another_clusters_node_on_the_port_is_not_measured(cluster: RunningCluster, monkeypatch):
    address = cluster.urls[0].removeprefix("http://")
    assert address not in start_on_a_taken_port(address, 0, monkeypatch)[1]


@pytest.mark.slow
def test_a_run_is_retried_if_the_server_on_its_port_is_ready_and_then_gone(monkeypatch):
    (address,) = local_cluster.free_addresses(1)
    wait_ready = LocalCluster.wait_ready

    def never_listen(target, processes, cleanup):
        if processes.nodes[0].api == address:
            processes.nodes[0].command = ["sleep", "3600"]

    def mistake_another_server_for_the_node(processes, timeout_s):
        if processes.nodes[0].api != address:
            wait_ready(processes, timeout_s)

    monkeypatch.setattr(LocalTarget, "adapt", never_listen)
    monkeypatch.setattr(LocalCluster, "wait_ready", mistake_another_server_for_the_node)
    assert address not in start_on_a_taken_port(address, 0, monkeypatch)[1]


def scenarios_of(flags: str, monkeypatch: pytest.MonkeyPatch) -> list[partition.Scenario]:
    scenarios: list[partition.Scenario] = []
    monkeypatch.setattr(partition, "run_partition", lambda each, **_: scenarios.extend(each) or [])
    assert main(["bench", "partition", *flags.split()]) == ExitCode.OK
    return scenarios


def test_only_the_flag_selects_a_running_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """A variable that was set for other commands must not get a production cluster partitioned."""
    monkeypatch.setenv("KVGOSSIP_URL", "http://127.0.0.1:1")
    assert [scenario.target for scenario in scenarios_of("", monkeypatch)] == [LocalTarget(5, None, 30.0)]


def test_a_mechanism_can_be_named_as_in_the_results(monkeypatch: pytest.MonkeyPatch) -> None:
    assert scenarios_of("--mechanism gossip", monkeypatch) == scenarios_of("--mechanism rumors", monkeypatch)


def test_any_number_of_parameters_can_be_varied(monkeypatch: pytest.MonkeyPatch) -> None:
    flags = "--vary nodes=3,4 --vary fanout=1,2 --vary keys=10,20 --vary profile=lan,wan"
    assert len({(*each.varied.values(),) for each in scenarios_of(flags, monkeypatch)}) == 16


def test_flags_and_variables_override_the_profile_of_simulated_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVGOSSIP_PROFILE", "wan")
    monkeypatch.setenv("KVGOSSIP_TUNING_SUSPICION_MULT", "7")
    for flags, profile in (("", Profile.LAN), ("--profile wan", Profile.WAN)):
        (scenario,) = scenarios_of(f"--simulate --fanout 2 {flags}", monkeypatch)
        assert scenario.target.tuning == replace(Tuning.of(profile), suspicion_mult=7, fanout=2, own_fanout=2)


def test_local_nodes_are_started_with_the_profile(monkeypatch: pytest.MonkeyPatch) -> None:
    def report_command(processes: LocalCluster) -> None:
        raise CommandError(" ".join(processes.nodes[0].command))

    async def start() -> None:
        async with scenarios_of("--profile wan", monkeypatch)[0].target.open(Progress()):
            pass

    monkeypatch.setattr(LocalCluster, "start", report_command)
    with pytest.raises(CommandError, match="--profile wan"):
        asyncio.run(start())


def test_the_fanout_also_binds_the_writer(monkeypatch: pytest.MonkeyPatch) -> None:
    (scenario,) = scenarios_of("--fanout 2", monkeypatch)
    assert scenario.target.tuning == {"mechanism": "rumors", "fanout": 2, "own_fanout": 2}


@pytest.mark.parametrize(("flags", "count"), [("--rtt 1ms", 2), ("--rtt 1ms --zones 1", 1), ("--zones 2", 2)])
def test_a_link_implies_two_zones_unless_the_flag_says_otherwise(
    flags: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert scenarios_of(flags, monkeypatch)[0].target.zone_count == count


@pytest.mark.parametrize(
    ("flags", "counts"),
    [
        ("--write-rate 130 --vary duration=1s,10s", [100, 1_000]),
        ("--vary keys=1000,2000 --vary differences=0.1%,7", [1, 7, 2, 7]),
    ],
)
def test_the_differences_follow_from_a_rate_or_a_share(
    flags: str, counts: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert [scenario.plan.difference_count for scenario in scenarios_of(flags, monkeypatch)] == counts


@pytest.mark.parametrize(("text", "message"), [("0", "greater than 0"), ("x", "KVGOSSIP_TUNING_FANOUT")])
def test_a_bad_tuning_variable_is_rejected_before_anything_starts(
    text: str, message: str, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    monkeypatch.setenv("KVGOSSIP_TUNING_FANOUT", text)
    assert main(["bench", "partition"]) == ExitCode.USAGE
    (line,) = capsys.readouterr().err.splitlines()
    assert message in line


def test_the_log_of_a_dead_node_is_quoted_on_one_line() -> None:
    with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        node.command = ["sh", "-c", "echo first; echo second; exit 3"]
        node.start()
        node.process.wait()
        with pytest.raises(ClusterError, match=r"exit code 3.* first \| second$"):
            node.check_alive()


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--nodes 1", "2 and 256"),
        ("--simulate --nodes 257", "2 and 256"),
        ("--vary nodes=4,33", "add --simulate"),
        ("--simulate --conflicts", "nodes lack"),
        ("--simulate --nodes 256 --keys 100000", "at most 15,625 keys"),
        ("--simulate --vary nodes=4,256 --keys 100000", "256 simulated nodes"),
        ("--simulate --loss 1%", "--loss needs --rtt"),
        ("--keys 10 --differences 11", "raise --keys"),
        ("--rtt 150", "write 150ms"),
        ("--bandwidth 1kbit", "64kbit"),
        ("--loss 1%", "--loss needs --rtt"),
        ("--rtt 10ms --loss 0.1", "percent sign"),
        ("--rtt 10ms --loss 11%", "0% to 10%"),
        ("--duration 2h", "at most 1h"),
        ("--url 127.0.0.1:1 --rtt 10ms", "local nodes"),
        ("--url 127.0.0.1:1 --vary fanout=1,2", "omit --vary fanout:"),
        ("--url 127.0.0.1:1 --zones 2 --vary nodes=3,4", "omit --vary nodes, --zones:"),
        ("--fanout 2 --vary mechanism=rumors,anti-entropy", "rumor mongering"),
        ("--nodes 4 --vary fanout=2,4", "raise --nodes\n"),
        ("--nodes 4 --zones 2 --fanout 2", "--zones 1"),
        ("--mechanism anti-entropy --anti-entropy-interval 1h", "at most 1m"),
        ("--write-rate 10 --differences 5", "omit --differences"),
        ("--write-rate 1000 --vary duration=1s,1m", "46,154 keys"),
        ("--keys 100 --differences 0.1%", "100 keys"),
        ("--keys 2000000 --differences 100%", "the limit is 1,000,000"),
        ("--split 5", "two or more"),
        ("--split 0,5", "two or more"),
        ("--vary split=1,4", "--vary split=1+4,2+3"),
        ("--split 1,4 --nodes 6", "5 nodes, not 6"),
        ("--split 1,4 --vary nodes=5,6", "5 nodes, not 6"),
        ("--vary split=1+1,20+20", "40 nodes"),
        ("--simulate --split 200,200", "at most 256 nodes"),
        ("--split 2,2,2 --zones 2", "does not fit 3 sides"),
        ("--one-way --conflicts", "omit --conflicts or --one-way"),
        ("--one-way --vary one-way=no,yes", "contradicts --vary one-way"),
        ("--vary one-way=no,maybe", "yes or no"),
        ("--url 127.0.0.1:1 --vary split=1+2,2+2", "add up"),
        ("--vary color=1,2", "choose from nodes"),
        ("--vary nodes=3", "must list 2 to 10 values"),
        ("--vary nodes=3,999", "nodes: '999'"),
        ("--vary differences=1%,200", "1% and 200"),
        ("--keys 5 --vary keys=6,7", "contradicts --vary keys"),
        ("--vary keys=6,7 --vary nodes=2,3 --vary keys=8,9", "--vary keys is given twice"),
        (
            " ".join(f"--vary {name}=2,3,4,5,6,7" for name in ("keys", "nodes", "fanout", "zones")),
            "1,296 comb",
        ),
        ("--vary profile=lan,moon", "lan, wan"),
        ("--url 127.0.0.1:1 --profile wan", "omit --profile:"),
        ("--metrics speed -o markdown", "'speed'"),
        ("--metrics converged_s --vary nodes=2,3", "--metrics needs -o markdown, or"),
        ("--plot heal.txt", ".png, .svg, .pdf"),
        ("--plot no/such/heal.png", "no/such "),
        ("--simulate --partitions 0", "--partitions: '0'"),
        ("--simulate --partitions 1.5", "--partitions: '1.5'"),
        ("--simulate --partitions 101", "1 and 100"),
        ("--simulate --pause 1s", "needs --partitions"),
        ("--simulate --partitions 1 --vary pause=1s,2s", "needs --partitions"),
    ],
)
def test_bad_flags_are_rejected_before_anything_starts(flags: str, message: str, capsys: Captured) -> None:
    assert exit_code("bench", "partition", *flags.split()) == ExitCode.USAGE
    assert message in capsys.readouterr().err
