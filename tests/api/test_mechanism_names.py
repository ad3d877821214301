"""The names that selected the replication log up to release 0.11.0 keep working."""

import json
from io import StringIO

import pytest

from kvgossip.config import Tuning
from tests.api.server import memory_node, serving
from tests.waiting import until


@pytest.mark.parametrize(
    ("name", "reported"), [("log", "default"), ("default", "default"), ("gossip", "rumors")]
)
def test_a_node_reports_its_mechanism_and_explains_only_an_old_name(name, reported) -> None:
    log = StringIO()
    with serving(memory_node(tuning=Tuning(mechanism=name), log_to=log)) as server:
        status = json.loads(server.get("/v1/status").body)
        until(lambda: "node-started" in log.getvalue())
    assert status["tuning"]["mechanism"] == reported
    assert status["log_queue"] == status["counters"]["log_entries_sent"] == 0
    assert status["received"]["log"]["entries"] == 0
    explanation = "now means gossip in which the writer sends to up to 32 peers"
    assert log.getvalue().count(explanation) == (reported == "default")
