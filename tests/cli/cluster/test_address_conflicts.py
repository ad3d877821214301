"""``status`` and ``check`` fail at a node that refuses a running process for its address."""

from io import StringIO

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.ids import format_id
from kvgossip.replica.membership.swim import address_conflicts
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, memory_node, serving
from tests.cli.cluster.status import TUNING, members, reactions
from tests.cli.commands import output
from tests.waiting import until


@pytest.fixture(autouse=True)
def report_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(address_conflicts, "OVERLAP_MS_MAX", 0)


def advertising(address: str, *seeds: RunningServer) -> Node:
    settings = Settings(
        node="owner",
        listen="127.0.0.1:0",
        peer_listen="127.0.0.1:0",
        advertise_peer=address,
        seeds=tuple(str(seed.node.peer_bound) for seed in seeds),
    )
    return Node(settings, log=Log(node="owner", cluster="kvgossip", stream=StringIO()))


def replica_id(server: RunningServer) -> str:
    return format_id(server.node.replica.status().replica)


@pytest.mark.slow
def test_status_and_check_name_both_processes_until_one_stops() -> None:
    with (
        serving(memory_node("first")) as first,
        serving(memory_node("owner", seeds=(str(first.node.peer_bound),))) as owner,
    ):
        until(lambda: members(first)["alive"] == 2)
        with serving(advertising(str(owner.node.peer_bound), first)) as copy:
            names = (replica_id(owner), replica_id(copy), "unique --advertise-peer")
            until(lambda: all(name in output(first, "status")[1] for name in names))
            assert reactions(first)["address-conflict"] == ["fails-status", "fails-check"]
            for command in ("status", "check"):
                code, text = output(first, command)
                assert (code, [name for name in names if name not in text]) == (ExitCode.UNHEALTHY, [])
            assert output(first, "status", "--local")[0] == ExitCode.OK
            assert first.get("/readyz").status == 200
        until(lambda: "address-conflict" not in reactions(first))


@pytest.mark.slow
def test_no_command_advises_forgetting_the_refused_member() -> None:
    with (
        serving(memory_node("first", tuning=TUNING)) as first,
        serving(memory_node("owner", seeds=(str(first.node.peer_bound),), tuning=TUNING)) as owner,
    ):
        until(lambda: members(first)["alive"] == 2 and first.put("/v1/kv/a", b"1").status < 300)
        with serving(advertising(str(owner.node.peer_bound), first)) as copy:
            until(lambda: "owner down" in output(first, "members")[1])
            until(lambda: "address-conflict" in reactions(first))
            first.call("DELETE", "/v1/kv/a")
            for command in (["status"], ["check"], ["check", "--output", "plain"]):
                code, text = output(first, *command)
                assert code == ExitCode.UNHEALTHY
                assert replica_id(owner) in text
                assert replica_id(copy) in text
                assert "forget" not in text
            assert "address conflict" in output(first, "gc")[1]


def test_a_node_reports_a_process_that_advertises_its_own_address() -> None:
    [address] = free_addresses(1)
    with serving(advertising(address)) as owner, serving(advertising(address, owner)):
        until(lambda: "address-conflict" in reactions(owner))
        code, text = output(owner, "check")
        assert code == ExitCode.UNHEALTHY
        assert replica_id(owner) in text
        assert "connects from 127.0.0.1" in text
        assert "not converged" in text
