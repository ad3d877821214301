"""``status`` and ``gc`` say what a node without members waits for, and how to end the wait."""

import json
from contextlib import ExitStack

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import memory_node, serving
from tests.cli.cluster.status import TUNING, members
from tests.cli.commands import output
from tests.waiting import until

pytestmark = pytest.mark.slow

WAITS = "collects no garbage"
REMOVE_SEED = "remove it from --seeds"
COMMANDS = (["status"], ["status", "--wide"], ["gc"])


def test_a_node_names_the_seed_that_it_waits_for_until_it_has_met_it() -> None:
    [absent] = free_addresses(1)
    with serving(memory_node(seeds=(absent,))) as node:
        for command in COMMANDS:
            text = output(node, *command)[1]
            assert WAITS in text
            assert f"a seed ({absent})" in text
            assert "without --seeds" in text
            assert REMOVE_SEED not in text
        with serving(memory_node("n2", seeds=(str(node.node.peer_bound),))):
            until(lambda: WAITS not in output(node, "gc")[1])


@pytest.mark.parametrize("has_data", [False, True])
def test_a_failed_join_is_reported_only_at_a_node_that_was_empty(has_data: bool) -> None:
    [absent] = free_addresses(1)
    with serving(memory_node()) as node:
        if has_data:
            assert node.put("/v1/kv/a", b"1").status == 201
        assert node.call("POST", f"/v1/cluster/join/{absent}").status < 300
        for command in COMMANDS:
            text = output(node, *command)[1]
            assert (f"({absent}): start" in text) != has_data
        assert output(node, "status")[0] == ExitCode.OK


def test_the_last_member_is_told_to_remove_its_seed() -> None:
    with ExitStack() as seed_lifetime:
        seed = seed_lifetime.enter_context(serving(memory_node("seed", tuning=TUNING)))
        with serving(memory_node(seeds=(str(seed.node.peer_bound),), tuning=TUNING)) as node:
            until(lambda: members(node)["alive"] == 2)
            seed_lifetime.close()
            until(lambda: json.loads(node.get("/v1/status").body)["seeds"][0]["state"] == "unreachable")
            until(lambda: node.call("POST", "/v1/cluster/forget/seed").status == 200)
            text = output(node, "status")[1]
            assert REMOVE_SEED in text
            assert WAITS not in text
