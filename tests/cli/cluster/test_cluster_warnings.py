"""How a lost majority, a refused merge and a reused name are reported."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberClaim, MemberState
from kvgossip.replica.membership import cluster_check, merge_rule
from kvgossip.runtime import health
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.seed_warning import unreached_seeds_warning
from kvgossip.wire.messages import MemberRecord
from tests.api.server import RunningServer, memory_node, serving
from tests.cli.cluster.status import reactions
from tests.cli.commands import output
from tests.runtime.nodes import FAST_TUNING
from tests.suites import cases
from tests.waiting import until


@pytest.fixture
def n1() -> Iterator[RunningServer]:
    with serving(memory_node("n1")) as server:
        yield server


def add_absent(server: RunningServer, name: str, *, is_stopped: bool = True) -> None:
    table = server.node.replica.peers.membership.table
    member = replace(table.local_member, replica=ReplicaId(1), name=name, peer=Address(*free_addresses(1)))
    alive = MemberClaim(member.generation)
    claim = alive.departed(will_return=True) if is_stopped else alive.with_state(MemberState.DOWN)
    server.loop.call_soon_threadsafe(table.merge_record, MemberRecord(member, claim), 0)
    until(lambda: table.peers)


def test_a_lost_majority_warns_after_startup_until_the_member_is_forgotten(
    n1: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_absent(n1, "old")
    monkeypatch.setattr(health, "STARTUP_PROBES", 1_000_000)
    assert "no-majority" not in reactions(n1)
    monkeypatch.setattr(health, "STARTUP_PROBES", 0)
    assert reactions(n1)["no-majority"] == ["reports-cut-off"]
    assert b'kvgossip_trouble{kind="no-majority"} 1.0' in n1.get("/metrics").body
    for command in ("status", "check"):
        code, text = output(n1, command)
        assert (code, "no majority" in text, "`kvgossip forget old`" in text) == (ExitCode.OK, True, True)
    output(n1, "forget", "old")
    assert "no-majority" not in reactions(n1)


def test_forget_all_down_gives_the_command_for_a_stopped_member(n1: RunningServer) -> None:
    add_absent(n1, "old")
    assert "`kvgossip forget old`" in output(n1, "forget", "--all-down")[1]
    assert n1.get("/v1/status").json()["members"]["stopped"] == ["old"]


@cases("is_stopped", [True, False], quick=1)
def test_no_report_advises_starting_a_member_whose_name_is_in_use(
    n1: RunningServer, is_stopped: bool
) -> None:
    add_absent(n1, "n1", is_stopped=is_stopped)
    path = "/v1/kv/k?copies=all&max-wait=0.01"
    reports = [output(n1, command)[1] for command in ("status", "check")]
    for text in (*reports, n1.put(path, b"1").headers["kv-missing"], n1.get(path).json()["detail"]):
        assert "kvgossip forget" in text
        assert "start " not in text


@pytest.mark.slow
def test_a_refused_merge_fails_only_status_until_the_clusters_merge(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_check, "LOG_DELAY_MS", 0)
    monkeypatch.setattr(cluster_check, "SILENT_ROUNDS_MAX", 1_000)
    rule = merge_rule.find_merge_reason
    monkeypatch.setattr(cluster_check, "find_merge_reason", lambda encounter: None)
    with (
        serving(memory_node("seed")) as seed,
        serving(memory_node("other", seeds=(str(seed.node.peer_bound),), tuning=FAST_TUNING)) as other,
    ):
        until(lambda: all("merge-refused" in reactions(server) for server in (seed, other)))
        assert reactions(seed)["merge-refused"] == ["fails-status"]
        assert output(seed, "status")[0] == ExitCode.UNHEALTHY
        assert output(seed, "status", "--local")[0] == ExitCode.OK
        assert seed.get("/readyz").status == 200
        assert "kvgossip join" in output(seed, "check")[1]
        warning = unreached_seeds_warning(other.get("/v1/status").json() | {"has_joined": True}) or ""
        assert ("kvgossip join" in warning, "network" in warning) == (True, False)
        monkeypatch.setattr(cluster_check, "find_merge_reason", rule)
        until(lambda: "merge-refused" not in reactions(seed) | reactions(other))
