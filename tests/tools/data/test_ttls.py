"""Export, import, batch, diff and rewind keep the TTL of a collection apart from those of its elements."""

import json

import pytest

from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import memory_node, serving
from tests.cli.commands import run_at
from tests.node_fixtures import server_per_test
from tests.suites import cases
from tests.waiting import until


@pytest.fixture
def source():
    with serving(memory_node()) as server:
        for query in ("plain", "short&ttl=1000", "long&ttl=9000"):
            server.put(f"/v1/set/s?member={query}", b"")
        server.call("POST", "/v1/set/s?ttl=5000")
        server.put("/v1/map/m?field=f", b"v")
        yield server


target = server_per_test


def take_expiries(server):
    """Return the expiry times of the set and its members. This removes the set's TTL to reveal theirs."""
    expiries = {"set": server.get("/v1/set/s").headers.get("kv-expires")}
    server.call("POST", "/v1/set/s?ttl=never")
    for member in server.get("/v1/set/s").json()["members"]:
        expiries[member] = server.get(f"/v1/set/s?member={member}").headers.get("kv-expires")
    return expiries


@cases("command", ["import", "batch"], quick=1)
def test_an_export_keeps_both_kinds_of_ttl(source, target, tmp_path, command):
    file = tmp_path / "export"
    assert run_at(source, "export", "--to", file) == run_at(target, command, file) == ExitCode.OK
    assert run_at(target, "diff", file) == ExitCode.OK
    assert take_expiries(target) == take_expiries(source)
    assert run_at(target, "diff", file) == ExitCode.CONFLICT
    assert run_at(target, "import", file) == run_at(target, "diff", file) == ExitCode.OK


@cases(
    ("own_ttl", "is_replaced", "flags"),
    [("", False, ""), ("", True, "--kind map"), ("&ttl=9000", False, "--kind map")],
    quick=1,
)
def test_import_removes_a_collection_ttl_that_the_export_lacks(
    source, tmp_path, capsys, own_ttl, is_replaced, flags
):
    file = tmp_path / "export"
    source.put(f"/v1/map/m?field=f{own_ttl}", b"v")
    assert run_at(source, "export", *flags.split(), "--to", file) == ExitCode.OK
    if is_replaced:
        source.put("/v1/map/m?field=g", b"v")
        source.call("DELETE", "/v1/map/m?field=f")
    source.call("POST", "/v1/map/m?ttl=3600")
    assert run_at(source, "import", file, "--dry-run") == ExitCode.OK
    assert is_replaced or "touch\tmap\tm\n" in capsys.readouterr().out
    assert "kv-expires" in source.get("/v1/map/m").headers
    assert run_at(source, "import", file) == ExitCode.OK
    assert "removes the TTL of 1 key" in capsys.readouterr().err
    assert "kv-expires" not in source.get("/v1/map/m").headers
    assert "kv-expires" in source.get("/v1/set/s").headers


def test_an_imported_listing_keeps_both_kinds_of_ttl(source, target, tmp_path):
    file = tmp_path / "listing"
    file.write_bytes(source.call("GET", "/v1/set/s", headers={"Accept": "application/x-ndjson"}).body)
    assert run_at(target, "import", file) == ExitCode.OK
    assert take_expiries(target) == take_expiries(source)


@pytest.mark.parametrize("command", ["import", "batch"])
def test_a_collection_that_expired_after_the_export_stays_expired(target, tmp_path, command):
    file = tmp_path / "export"
    lines = [{"op": "put", "member": "m"}, {"op": "touch", "expires_ms": 10**12}]
    file.write_text("".join(json.dumps({"kind": "set", "key": "s", **line}) + "\n" for line in lines))
    assert run_at(target, command, file) == ExitCode.OK
    until(lambda: target.get("/v1/set/s").json()["members"] == [], "the set is empty")


def test_rewind_restores_and_removes_collection_ttls(source, tmp_path):
    file = tmp_path / "backup"
    assert run_at(source, "backup", file) == ExitCode.OK
    before = take_expiries(source)
    source.call("POST", "/v1/map/m?ttl=1000")
    assert run_at(source, "restore", file, "--rollback", "--yes") == ExitCode.OK
    assert take_expiries(source) == before
    assert "kv-expires" not in source.get("/v1/map/m?field=f").headers


def test_import_and_load_report_the_ttls_that_they_remove(target, tmp_path, capfd):
    (tmp_path / "a.env").write_text("A=new\n")
    for key in ("A", "files/a.env"):
        target.put(f"/v1/kv/{key}?ttl=1000", b"old")
    assert (
        run_at(target, "import", tmp_path / "a.env")
        == run_at(target, "load", tmp_path, "files")
        == ExitCode.OK
    )
    notes = capfd.readouterr().err
    assert "removes the TTL of 1 key" in notes
