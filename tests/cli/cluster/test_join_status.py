"""What a node reports about seeds that it has not reached."""

import pytest

from kvgossip.cli.cluster.check import convergence_summary
from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.tools.remote.seed_warning import explain_not_joined
from tests.api.admin.second_node import QUICK
from tests.api.server import memory_node, serving, url_of
from tests.cli.cluster.status import HEALTHY
from tests.cli.commands import Captured
from tests.waiting import until


def test_seeds_are_grouped_by_failure_reason_excluding_the_node_itself() -> None:
    def seed(name: str, state: str, reason: str = "") -> dict[str, str]:
        return {"seed": name, "state": state, "reason": reason}

    silent = "connection refused"
    seeds = [seed("n1", "itself"), seed("n2", "unreachable", silent), seed("n3", "unreachable", silent)]
    assert "n2, n3 unreachable" in explain_not_joined(
        {"has_joined": False, "refused_because": None, "seeds": seeds}
    )


def test_check_names_the_links_that_a_silent_member_needs() -> None:
    members = [
        {"name": name, "root": root, "state": "alive", "link_trouble": "", **HEALTHY}
        for name, root in (("hub", "ab"), ("east", "ab"), ("west", None))
    ]
    assert "each zone" in convergence_summary(members, None)


@pytest.mark.slow
def test_status_and_check_name_only_seeds_that_were_never_reached(capsys: Captured) -> None:
    [absent] = free_addresses(1)
    with (
        serving(memory_node("n1", tuning=QUICK)) as n1,
        serving(memory_node("n2", seeds=(str(n1.node.peer_bound), absent), tuning=QUICK)) as n2,
    ):
        until(lambda: n2.node.has_joined and n2.node.is_ready and n2.node.why_incomplete is None)
        for argv in (["status"], ["check", "--wait", "3m"]):
            for output in ("table", "plain", "json"):
                assert main([*argv, "-o", output, "--url", url_of(n2)]) == 0
                assert f"seed {absent}" in capsys.readouterr().err
