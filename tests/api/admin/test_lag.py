"""Lag and stalls in ``/v1/status``, in the metrics and in the output of ``kvgossip status``."""

import pytest

from kvgossip.api.admin.lag import lag_json
from kvgossip.cli.cluster.status_format import DISK_STALLED_REMEDY, describe_lag
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.replica.health.lag.meter import LagMeter
from kvgossip.replica.interface.status import Lag, LagReason, Stall, StallCause
from kvgossip.terminal.exit_code import ExitCode
from tests.api.admin.command_line import Captured, run
from tests.api.admin.reported_states import BEHIND, STALLED, UNKNOWN
from tests.api.admin.second_node import bootstrapping_node
from tests.api.server import RunningServer, memory_node, serving
from tests.resp.port import redis_port
from tests.runtime.disk.hung_disk import NO_TIMEOUT, hung_disk, recover, stall
from tests.waiting import until


def gauges(server: RunningServer) -> dict[str, str]:
    lines = server.get("/metrics").body.decode().splitlines()
    samples = (line.split() for line in lines if line.startswith(("kvgossip_behind", "kvgossip_catch_up_")))
    return {name.removeprefix("kvgossip_").removeprefix("catch_up_"): value for name, value in samples}


def test_a_node_reports_lag_while_it_bootstraps_and_none_afterwards(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    with bootstrapping_node(monkeypatch) as (joiner, finish):
        lag = joiner.get("/v1/status").json()["lag"]
        assert isinstance(lag, dict)
        assert (lag["reason"], gauges(joiner)["behind"]) == ("bootstrap", "1.0")
        finish()
        until(lambda: joiner.get("/readyz").status == 200)
        assert joiner.get("/v1/status").json()["lag"] is None
        assert set(gauges(joiner).values()) == {"0.0"}
        assert run(joiner, "status") == ExitCode.OK
        assert "lag:" not in capsys.readouterr().out


def test_the_estimate_reaches_the_metrics_and_the_command(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    lags = [BEHIND]
    monkeypatch.setattr(LagMeter, "read", lambda *_: lags[-1])
    with serving(memory_node("n1")) as server:
        assert gauges(server) == {
            "behind": "1.0",
            "missing_entries": "14237.0",
            "missing_bytes": "3.9e+06",
            "entries_per_second": "447.3",
            "bytes_per_second": "124000.0",
            "remaining_seconds": "31.45",
            "stalled_seconds": "0.0",
        }
        assert run(server, "status") == ExitCode.OK
        output = " ".join(capsys.readouterr().out.split())
        assert "lag: catching up, about 14,200 entries (3.9 MB) behind" in output
        assert "progress: 447 entries/s (124 kB/s), about 31 seconds left" in output
        assert run(server, "status", "--wide") == ExitCode.OK
        assert "lag missing_entries: 14237" in " ".join(capsys.readouterr().out.split())
        lags.append(UNKNOWN)
        unknown = [name for name, value in gauges(server).items() if value == "NaN"]
        assert unknown == ["missing_entries", "missing_bytes", "remaining_seconds"]


@pytest.mark.parametrize(
    ("lag", "amount", "progress"),
    [
        (UNKNOWN, "catching up, behind by an unknown number of entries", "447 entries/s (124 kB/s)"),
        (
            STALLED,
            "catching up, about 14,200 entries (3.9 MB) behind",
            "none for 42 seconds; check the peers with `kvgossip members`",
        ),
        (
            Lag(LagReason.BOOTSTRAP, 999, None, 0, 0, 0.0, 0.0, None, 0),
            "bootstrapping, about 999 entries behind",
            "waiting for data",
        ),
        (
            Lag(LagReason.RESTORE, 1, 200_000, 9, 9_000_000, 0.13, 125_000.0, 1_600, 0),
            "syncing after a restore, about 1 entry (200 kB) behind",
            "0.1 entries/s (125 kB/s), almost done",
        ),
    ],
)
def test_cli_describes_each_lag_state(lag: Lag, amount: str, progress: str) -> None:
    result = lag_json(lag)
    assert isinstance(result, dict)
    assert dict(describe_lag(result)) == {"lag": amount, "progress": progress}


@pytest.mark.parametrize(
    ("cause", "remedy"),
    [(StallCause.OVERWRITTEN, "less often"), (StallCause.SILENT, "check the logs")],
)
def test_a_stall_is_a_health_problem_that_names_the_peer_and_the_remedy(
    cause: StallCause, remedy: str, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    stalls = [Stall(ReplicaId(7), "far", cause, 42_000, Key(b"\x00secret"))]
    monkeypatch.setattr(LagMeter, "read_stalls", lambda meter: list(stalls))
    gauge = b'kvgossip_trouble{kind="replication-stalled"} '
    with serving(memory_node("n1")) as server:
        status = server.get("/v1/status").json()
        assert status["troubles"] == ["replication-stalled"]
        assert status["stalled_peers"] == [
            {"name": "far", "replica": "0000000000000007", "cause": cause.value, "stalled_ms": 42_000}
        ]
        assert gauge + b"1.0" in server.get("/metrics").body
        assert run(server, "status") == ExitCode.UNHEALTHY
        output = " ".join(capsys.readouterr().out.split())
        assert "is stalled" in output
        assert "from far" in output
        assert remedy in output
        run(server, "check")
        checked = capsys.readouterr()
        assert "replication-stalled" in checked.out
        assert "to n1 is stalled" in checked.err
        # Neither a restart nor less traffic would help.
        assert run(server, "status", "--local") == ExitCode.OK
        assert server.get("/readyz").body == b"ok\n"
        stalls.clear()
        assert run(server, "status") == ExitCode.OK
        assert gauge + b"0.0" in server.get("/metrics").body


def test_status_check_and_the_metrics_explain_a_stalled_disk(capsys: Captured) -> None:
    with redis_port(tuning=NO_TIMEOUT) as port, hung_disk(port.node) as disk:
        stall(port, disk)
        assert run(port.http, "status") == ExitCode.UNHEALTHY
        output = " ".join(capsys.readouterr().out.split())
        assert "writes are rejected" in output
        assert DISK_STALLED_REMEDY in output
        run(port.http, "check")
        assert f"does not respond: {DISK_STALLED_REMEDY}" in capsys.readouterr().out
        assert b'kvgossip_trouble{kind="disk-stalled"} 1.0' in port.http.get("/metrics").body
        recover(port, disk)
        assert run(port.http, "status") == ExitCode.OK
