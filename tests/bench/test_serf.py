"""The comparison with Serf counts each delivery once, and subtracts the idle cost."""

import os
import shutil
import socket
from contextlib import ExitStack

import pytest

from bench.replication import serf
from tests.faults.conftest import cannot_run
from tests.forked_process import PatientProcess, starting_nodes_as
from tests.waiting import DEADLINE_S


def test_split_repeated_lost_and_late_deliveries_are_counted_correctly():
    with ExitStack() as cleanup:
        nodes, watches = zip(
            *(map(cleanup.enter_context, socket.socketpair()) for _ in range(2)), strict=True
        )
        deliveries = serf.Deliveries(watches)
        late = deliveries.name_next_update().encode()
        deliveries.begin_phase()
        first, second = (deliveries.name_next_update().encode() for _ in range(2))
        for node, data in ((0, first[:9]), (0, first[9:] + late), (1, first + second), (1, second)):
            nodes[node].sendall(data)
            deliveries.collect(0)
        assert (deliveries.share(), len(deliveries.latencies_ms())) == (3 / 4, 1)
        nodes[0].close()
        with pytest.raises(RuntimeError, match="ended its watch"):
            deliveries.collect(0)


def test_the_cost_of_an_update_is_that_above_the_idle_level():
    usage = [{"s": s, "cpu_ms": used, "bytes": 10 * used} for s, used in ((0, 5), (10, 25), (30, 145))]
    expected = {"idle_cpu_ms_per_s": 1, "idle_bytes_per_s": 10, "update_cpu_ms": 10, "update_bytes": 100}
    assert serf.costs(*usage, nodes=2, updates=4) == expected


@pytest.mark.parametrize(
    ("flags", "cause"), [("--nodes 1", "from 2 to"), ("--runs 0", "from 1 to"), ("", "install serf")]
)
def test_a_run_that_cannot_work_is_refused(flags, cause, monkeypatch, capsys):
    monkeypatch.setenv("PATH", "")
    with pytest.raises(SystemExit):
        serf.main(flags.split())
    assert cause in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("name", serf.CLUSTERS)
def test_real_nodes_deliver_every_update(name, monkeypatch):
    if os.geteuid() != 0 or not shutil.which("serf"):
        cannot_run("this needs root and serf")
    for constant in ("IDLE_S", "SETTLE_S", "UPDATE_INTERVAL_S"):
        monkeypatch.setattr(serf, constant, 0.01)
    monkeypatch.setattr(serf, "DELIVERY_TIMEOUT_S", DEADLINE_S)
    with starting_nodes_as(PatientProcess):  # the fork server is in another network namespace
        figures = serf.measure(name, 2, update_count=2, burst_count=3)
    assert (figures["share"], figures["burst_share"]) == (1, 1)
    assert figures["resident_mib"] > 0
