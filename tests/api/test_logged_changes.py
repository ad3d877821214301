"""Each bulk change to keys or members logs one line with the account and the count."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from io import StringIO
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.service import bulk_delete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.operations import write_each
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.data import rollback
from tests.api.fake_authenticator import request_as, trusting_node
from tests.api.server import RunningServer, memory_node, serving
from tests.runtime.nodes import peer_of
from tests.suites import cases
from tests.waiting import until

EVERYTHING = "write,operate"
COMMON_FIELDS = ("ts", "level", "event", "node", "cluster")


@contextmanager
def capture_log(event: str) -> Iterator[tuple[RunningServer, list[dict[str, object]]]]:
    """Yield a node with accounts, and a list that receives its ``event`` log lines on exit."""
    log, events = StringIO(), []
    with serving(trusting_node(log_to=log)) as server:
        for name in ("app/a", "app/b", "other"):
            for kind in ("kv", "mv"):
                request_as(server, EVERYTHING, "PUT", f"/v1/{kind}/{name}", b"1")
        yield server, events
    for line in map(json.loads, log.getvalue().splitlines()):
        if line["event"] == event:
            events.append({name: value for name, value in line.items() if name not in COMMON_FIELDS})


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_a_delete_by_prefix_is_logged(kind: str) -> None:
    with capture_log("prefix-deleted") as (server, lines):
        assert request_as(server, "read", "DELETE", f"/v1/{kind}?prefix=app/").status == 403
        assert request_as(server, "write", "DELETE", f"/v1/{kind}?prefix=app/").status == 200
    assert lines == [{"account": "ada", "kind": kind, "prefix": "app/", "count": 2, "outcome": "complete"}]


def test_a_delete_by_prefix_that_fails_midway_is_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail_after_one(caller, changes, replicas):
        return [*await write_each(caller, changes[:1]), OperationError(Reason.OVERLOADED, "injected")]

    monkeypatch.setattr(bulk_delete, "write_each", fail_after_one)
    with capture_log("prefix-deleted") as (server, lines):
        assert request_as(server, "write", "DELETE", "/v1/kv?prefix=app/").problem == "outcome-unknown"
    assert [(line["count"], line["outcome"]) for line in lines] == [(1, "incomplete")]


@pytest.mark.parametrize(("kind", "element"), [("set", "member"), ("map", "field")])
def test_the_delete_of_a_whole_collection_is_logged(kind: str, element: str) -> None:
    with capture_log("collection-deleted") as (server, lines):
        for name in "abc":
            request_as(server, "write", "PUT", f"/v1/{kind}/admins?{element}={name}", b"")
        assert request_as(server, "write", "DELETE", f"/v1/{kind}/admins?{element}=a").status == 204
        assert request_as(server, "write", "DELETE", f"/v1/{kind}/admins").status == 200
    assert lines == [{"account": "ada", "kind": kind, "name": "admins", "count": 2, "outcome": "complete"}]


@pytest.mark.slow
@cases("is_interrupted", [False, True], quick=1)
def test_a_rewind_of_several_batches_is_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_interrupted: bool
) -> None:
    def one_by_one(changes):  # type: ignore[no-untyped-def]
        for change in changes:
            yield [change]
            if is_interrupted:
                raise KeyboardInterrupt

    monkeypatch.setattr(rollback, "in_batches", one_by_one)
    monkeypatch.setenv("KVGOSSIP_TOKEN", EVERYTHING)
    file = str(tmp_path / "backup")
    with capture_log("keys-rewound") as (server, lines):
        monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{server.port}")
        assert main(["backup", file]) == ExitCode.OK
        for name in ("app/a", "app/b", "app/new"):
            request_as(server, "write", "PUT", f"/v1/kv/{name}", b"2")
        command = ["restore", file, "--rollback", "--yes", "--prefix", "app/"]
        main([*command, "--dry-run"])
        assert main(command) == (ExitCode.INTERRUPTED if is_interrupted else ExitCode.OK)
    put, deleted, outcome = (1, 0, "incomplete") if is_interrupted else (2, 1, "complete")
    counts = {"put": put, "deleted": deleted, "count": put + deleted}
    assert lines == [{"account": "ada", "prefix": "app/", **counts, "outcome": outcome}]


@pytest.mark.parametrize("query", ["put=-1", "deleted=x", f"put={'9' * 19}", "incomplete=perhaps"])
def test_malformed_rewind_report_is_rejected_and_not_logged(query: str) -> None:
    with capture_log("keys-rewound") as (server, lines):
        assert request_as(server, "write", "POST", f"/v1/rewinds?{query}").problem == "bad-parameter"
    assert not lines


def test_a_forget_is_logged_with_the_members() -> None:
    target = "/v1/cluster/forget/gone"

    def states() -> list[str]:
        members = json.loads(request_as(server, "observe", "GET", "/v1/cluster/members").body)["members"]
        return [member["state"] for member in members]

    with capture_log("operator-acted") as (server, lines):
        seed = peer_of(server.node)
        with serving(memory_node("gone", seeds=(seed,))):
            until(lambda: states() == ["alive", "alive"])
        until(lambda: "left" in states())
        assert request_as(server, "operate", "POST", target).status == 200
    assert lines == [{"act": f"POST {target}", "account": "ada", "members": "gone", "count": 1}]
