"""The patient timers of the test's process reach its child nodes, however they start."""

import signal
import time
from contextlib import ExitStack

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.runtime.pause_detector import PAUSE_MS
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import put, status
from tests.faults.forked_nodes import ForkedNode
from tests.timers import DEFAULT_TIMERS, PATIENT_TIMERS, read_timers, using_timers
from tests.waiting import DEADLINE_S, until


def test_timers_are_patient_in_this_process() -> None:
    assert read_timers() == PATIENT_TIMERS


@pytest.mark.usefixtures("default_timers")
def test_a_test_can_keep_the_default_timers() -> None:
    assert all(value < PATIENT_TIMERS[name] for name, value in read_timers().items())


@pytest.mark.long
def test_only_a_child_with_the_default_timers_takes_a_short_stop_for_a_pause() -> None:
    with ExitStack() as cleanup:
        cluster = cleanup.enter_context(LocalCluster(5, joined=False, has_secret=False))
        cluster.nodes[-1] = ForkedNode.like(cluster.nodes[-1])
        forked, executed, restarted, default_by_test, default_by_node = cluster.nodes
        executed.command = ["env", *executed.command]
        default_by_node.constants.update(DEFAULT_TIMERS)
        for node in (forked, executed, restarted, default_by_node):
            node.start()
        with using_timers(DEFAULT_TIMERS):
            default_by_test.start()
        cluster.wait_ready(DEADLINE_S)
        assert main(["invite", "--url", restarted.url]) == ExitCode.OK  # it restarts to use its first secret
        until(lambda: restarted.log.read_text().count(" is ready") == 2, "it has restarted itself")

        with ExitStack() as stopped:
            for node in cluster.nodes:
                node.process.send_signal(signal.SIGSTOP)
                stopped.callback(node.process.send_signal, signal.SIGCONT)
            time.sleep(1.1 * PAUSE_MS / 1_000)
        assert [node.name for node in (forked, executed, restarted) if has_paused(node)] == []
        assert has_paused(default_by_test)
        assert has_paused(default_by_node)


def has_paused(node: NodeProcess) -> bool:
    put(node, "k", "v")  # a write makes the node look at its clock
    return bool(status(node)["counters"]["pauses"])
