"""``/v1/cluster/aggregate`` on a single node, and its parameter validation."""

from collections.abc import Iterator

import pytest

from kvgossip.cli.data import aggregate
from kvgossip.cli.main import main
from kvgossip.config import Tuning
from kvgossip.model.aggregate import METRICS
from kvgossip.replica.health import aggregation
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, memory_node, serving
from tests.waiting import until

PATH = "/v1/cluster/aggregate"


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(aggregation, "START_DELAY_MS", 50)
        with serving(memory_node(tuning=Tuning(aggregate_interval_ms=3_600_000))) as server:
            yield server


def wait_for_first_epoch(server: RunningServer) -> None:
    def has_ended() -> bool:
        response = server.get(f"{PATH}?metric=keys")
        if response.status != 200:
            assert (response.status, response.problem) == (503, "not-ready")
            assert response.headers["retry-after"] == "1"
        return response.status == 200

    until(has_ended, "the first epoch has ended")


def test_every_metric_is_served_and_unknown_metric_error_lists_valid_ones(server: RunningServer) -> None:
    wait_for_first_epoch(server)
    for metric in METRICS:
        estimate = server.get(f"{PATH}?metric={metric}").json()
        assert (estimate["metric"], estimate["count"], estimate["error"], estimate["epoch"]) == (
            metric,
            1.0,
            0.0,
            1,
        )
        assert estimate["sum"] == estimate["average"] == estimate["minimum"] == estimate["maximum"]
        assert isinstance(estimate["age_ms"], int)
    for query in ("", "?metric=", "?metric=spoons"):
        response = server.get(f"{PATH}{query}")
        assert (response.status, response.problem) == (400, "bad-parameter")
        assert ", ".join(METRICS) in str(response.json()["detail"])
    unknown = server.get(f"{PATH}?metrics=keys")
    assert (unknown.status, unknown.problem) == (400, "unknown-parameter")
    posted = server.call("POST", f"{PATH}?metric=keys", b"")
    assert (posted.status, posted.headers["allow"]) == (405, "GET, HEAD")


def test_cli_prints_aggregate(server: RunningServer, capsys: pytest.CaptureFixture[str]) -> None:
    wait_for_first_epoch(server)
    url = f"http://127.0.0.1:{server.port}"
    assert main(["aggregate", "keys", "--url", url]) == ExitCode.OK
    header, row = capsys.readouterr().out.splitlines()
    assert header.split() == ["METRIC", "NODES", "SUM", "AVERAGE", "MIN", "MAX", "ERROR", "AGE"]
    assert row.split()[:2] == ["keys", "1"]
    assert row.split()[6] == "0.00%"
    assert main(["aggregate", "memory_bytes", "-o", "json", "--url", url]) == ExitCode.OK
    assert '"metric": "memory_bytes"' in capsys.readouterr().out


def test_the_command_line_knows_every_metric() -> None:
    assert aggregate.METRICS == METRICS
