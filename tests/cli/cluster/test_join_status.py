"""What a node reports about seeds that it has not reached."""

import pytest

from kvgossip.cli.cluster.status_format import why_alone
from kvgossip.cli.local_cluster import free_addresses
from kvgossip.cli.main import main
from tests.api.admin.test_members import QUICK, until
from tests.api.server import memory_node, serving


def test_seeds_with_one_answer_are_told_together_and_the_node_itself_is_left_out() -> None:
    def seed(name: str, state: str, reason: str = "") -> dict[str, str]:
        return {"seed": name, "state": state, "reason": reason}

    silent = "nothing listens there"
    seeds = [seed("n1", "itself"), seed("n2", "unreachable", silent), seed("n3", "unreachable", silent)]
    assert why_alone({"has_joined": False, "refused_because": None, "seeds": seeds}) == (
        "not joined through any seed, so writes to this node are not replicated: n2, n3 unreachable (nothing"
        " listens there)"
    )


@pytest.mark.long
def test_status_and_check_name_only_seeds_that_were_never_reached(capsys: pytest.CaptureFixture[str]) -> None:
    [absent] = free_addresses(1)
    with (
        serving(memory_node("n1", tuning=QUICK)) as one,
        serving(memory_node("n2", seeds=(str(one.node.peer_bound), absent), tuning=QUICK)) as two,
    ):
        until(lambda: two.node.has_joined and two.node.is_ready and two.node.why_incomplete is None)
        for words in (["status"], ["check", "--wait", "30"]):
            for output in ("table", "plain", "json"):
                assert main([*words, "-o", output, "--url", f"http://127.0.0.1:{two.port}"]) == 0
                assert f"never reached seed {absent} since" in capsys.readouterr().err
