"""``?ttl=``: a value reports its expiry time, and is absent once that has passed."""

import pytest

from kvgossip.replica.interface.effects import Now
from kvgossip.service.validation import TTL_S_MAX
from tests.api.server import RunningServer
from tests.waiting import until


def advance_clock(server: RunningServer, monkeypatch: pytest.MonkeyPatch, later_ms: int) -> None:
    now = server.node.now()
    monkeypatch.setattr(server.node, "now", lambda: Now(now.monotonic_ms, now.wall_ms + later_ms))


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_value_reports_expiry_and_then_disappears(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    target = f"/v1/{kind}/expires"
    before_ms = server.node.now().wall_ms
    assert server.put(f"{target}?ttl=60", b"x").status == 201
    response = server.get(target)
    assert (response.status, response.body) == (200, b"x")
    assert before_ms <= int(response.headers["kv-expires"]) - 60_000 <= server.node.now().wall_ms
    advance_clock(server, monkeypatch, 61_000)
    gone = server.get(target)
    assert (gone.status, gone.problem) == (404, "not-found")
    assert "kv-deleted" not in gone.headers
    assert "kv-expires" not in gone.headers


def test_put_after_expiry_creates_key_without_ttl(server: RunningServer) -> None:
    server.put("/v1/kv/recreated?ttl=0.001", b"x")
    until(lambda: server.get("/v1/kv/recreated").status == 404)
    assert server.put("/v1/kv/recreated", b"y").status == 201
    assert "kv-expires" not in server.get("/v1/kv/recreated").headers


def test_ttl_uses_corrected_clock(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server.node.replica.wall_clock, "wall_ms", lambda now: 1_000_000)
    server.put("/v1/kv/corrected?ttl=1.5", b"x")
    assert server.get("/v1/kv/corrected").headers["kv-expires"] == "1001500"


@pytest.mark.parametrize("ttl", ["1", "0.0001", "00.5", f"{TTL_S_MAX}", f"{TTL_S_MAX}.0", "%31"])
def test_positive_decimal_ttl_up_to_ten_years_is_accepted(server: RunningServer, ttl: str) -> None:
    assert server.put(f"/v1/kv/ttl?ttl={ttl}", b"x").status in (201, 204)


@pytest.mark.parametrize(
    "ttl",
    [
        "",
        "0",
        "0.0",
        "-1",
        "+1",
        "1e9",
        "1e999",
        "0e0",
        "1e",
        "1e3s",
        "0x10",
        "1_0",
        " 1",
        "1.",
        ".5",
        "inf",
        "nan",
        "1y",
        "1h30",
        "1 x",
        "٣",
        "9" * 30,
        f"{TTL_S_MAX}.001",
    ],
)
def test_any_other_ttl_is_400_and_stores_nothing(server: RunningServer, ttl: str) -> None:
    encoded = "".join(f"%{byte:02x}" for byte in ttl.encode())
    response = server.put(f"/v1/kv/bad-ttl?ttl={encoded}", b"x")
    assert (response.status, response.problem) == (400, "bad-ttl")
    assert (response.json()["limit"], response.json()["limit_value"]) == ("ttl_s_max", TTL_S_MAX)
    assert server.get("/v1/kv/bad-ttl").status == 404
