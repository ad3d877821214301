"""The cluster page in a browser: members that are catching up, and the result of a convergence check."""

import json
from collections.abc import Iterator
from dataclasses import replace
from io import StringIO
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.health import HealthProblem
from kvgossip.replica.bootstrap.catch_up import CatchUp
from kvgossip.runtime.node import Node
from kvgossip.runtime.telemetry.log import Log
from tests.api.admin.second_node import QUICK, joined, members_of
from tests.api.server import RunningServer, memory_node, serving
from tests.clients.pages.screens import FAINT_TEXTS, page
from tests.clients.tab import Tab
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

POLL = "document.dispatchEvent(new Event('visibilitychange'))"
RESULT = "document.querySelector('.health output').textContent"


@pytest.fixture
def server() -> Iterator[RunningServer]:
    with serving(memory_node(tuning=QUICK)) as running:
        yield running


def poll_until_shown(tab: Tab, text: str) -> None:
    """Like ``Tab.shows``, without waiting for the page's next poll."""
    tab.until(f"{POLL} && document.body.innerText.includes({json.dumps(text)})")


def test_a_restarted_member_is_shown_as_catching_up_until_it_has_caught_up(
    tab: Tab, server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def second_node() -> Node:
        return Node(settings, log=Log(node="n2", cluster="kvgossip", stream=StringIO()))

    def catch_up_cause(catch_up: CatchUp) -> HealthProblem | None:
        return None if catch_up is server.node.replica.catch_up else HealthProblem.CATCHING_UP

    template = memory_node("n2", seeds=(str(members_of(server)["n1"]["peer"]),), tuning=QUICK)
    settings = replace(template.settings, data_dir=tmp_path, peer_listen=free_addresses(1)[0])
    tab.open(page(server))
    with serving(second_node()):
        poll_until_shown(tab, "All 2 nodes are healthy")

    monkeypatch.setattr(CatchUp, "cause", property(catch_up_cause))
    with serving(second_node()) as second:
        poll_until_shown(tab, "1 of 2 nodes is catching up")
        tab.shows("n2 has restarted, and is catching up with the writes that it has missed.")
        tab.until("document.querySelector('.nodes .tag').textContent === 'Catching up'")
        monkeypatch.undo()

        # After ``catch_up_ms_max``, the node is ready, but still lacks the data.
        monkeypatch.setattr(CatchUp, "overdue_cause", property(catch_up_cause))
        until(lambda: second.get("/readyz").status == 200, "the node is ready")
        for viewer, headline in (
            (second, "This node is catching up"),
            (server, "1 of 2 nodes is catching up"),
        ):
            tab.open(page(viewer))
            poll_until_shown(tab, headline)
        monkeypatch.undo()
        poll_until_shown(tab, "All 2 nodes are healthy")
        assert tab.errors == []


def test_members_that_have_caught_up_are_asked_only_once(tab: Tab, server: RunningServer) -> None:
    script = """(async () => {
      const [real, mark, members] = [fetch, catchUpTracker(), %s];
      const report = {members: members.map(({ replica }) => ({replica, root: 'a', warnings: []}))};
      let count = 0;
      fetch = async (url, options) => {
        if (!String(url).includes('roots-only')) return real(url, options); // a late poll of the page
        count += 1;
        return Response.json(report);
      };
      const counts = [];
      for (const change of [{}, {}, {incarnation: 1000}, {}]) {
        Object.assign(members[1], change);
        await mark(members);
        counts.push(count);
      }
      fetch = real;
      return counts;
    })()"""
    (local,) = server.get("/v1/cluster/members").json()["members"]
    members = [local | {"is_fit": True}, local | {"is_fit": True, "is_self": False, "replica": "2"}]
    tab.open(page(server))
    tab.shows("n1")
    tab.run("stopCallbacks.forEach((stop) => stop())")
    assert tab.run(script % json.dumps(members)) == [1, 1, 2, 2]


def test_the_result_of_a_check_is_marked_once_it_is_outdated(tab: Tab, server: RunningServer) -> None:
    def stays_current() -> bool:
        """Check, and poll once more. On a busy host, the health of a node may change meanwhile."""
        tab.click("Check convergence")
        tab.until(f"!{RESULT}.startsWith('Comparing')")
        sampled_ms = tab.run("samples.at(-1).atMs")
        tab.until(f"{POLL} && samples.at(-1).atMs > {sampled_ms}")
        return bool(tab.run(RESULT).startswith("Converged at"))

    tab.open(page(server))
    tab.run("var nowMs = Date.now(); Date.now = () => nowMs")
    with joined(server):
        poll_until_shown(tab, "All 2 nodes are healthy")
        until(stays_current, "two nodes have converged")
    poll_until_shown(tab, "Outdated result: Converged at")
    assert tab.run(FAINT_TEXTS) == []

    until(stays_current, "the remaining node has converged")
    tab.run("nowMs += CHECK_CURRENT_MS + 1")
    poll_until_shown(tab, "Outdated result: Converged at")
