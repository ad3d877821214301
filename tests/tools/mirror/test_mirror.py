"""``kvgossip mirror`` between in-process nodes. Tests of a running mirror call its steps themselves."""

import json
import socket
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
import uvloop

from kvgossip.replica.watches import cursor
from kvgossip.runtime.node import Node
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.mirror import comparison, replicator
from kvgossip.tools.mirror.source import Source
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.reply import Reply
from tests.api.server import disk_node, memory_node, serving, url_of
from tests.cli.commands import Captured
from tests.lab.partition.nodes import running_cluster
from tests.tools.mirror.sites import ADMIN, NO_GC, Sites, contents, grant, revert_to_0_5_0, write
from tests.waiting import until

CHANGES = (
    {"key": "app/binary", "op": "delete"},
    {"key": "app/new", "value": "b"},
    {"key": "app/visits", "op": "add", "add": -2},
    {"key": "app/text", "op": "touch", "ttl": 9_000},
    {"key": "app/text", "op": "touch", "ttl": "never"},
    {"key": "app/cart", "kind": "mv", "value": "tea"},
    {"key": "app/cart", "kind": "mv", "op": "delete"},
    {"key": "app/admins", "kind": "set", "op": "touch", "ttl": "never"},
    {"key": "app/guests", "kind": "set", "member": "bob"},
    {"key": "app/site", "kind": "map", "field": "theme", "op": "delete"},
)


def last_report(capfd: Captured) -> dict[str, object]:
    return json.loads(capfd.readouterr().out.splitlines()[-1])


def test_copies_every_type_under_the_prefix_and_a_restart_writes_nothing(
    sites: Sites, capfd: Captured
) -> None:
    assert sites.mirror_once("-o", "json", account="admin") == ExitCode.OK
    assert contents(sites.destination, prefix="") == contents(sites.source)
    assert last_report(capfd)["written"] == 7
    clock = sites.destination.node.replica.group_commit.committed_clock
    assert sites.mirror_once("-o", "json") == ExitCode.OK
    report = last_report(capfd)
    assert (report["state"], report["written"], type(report["lag_s"])) == ("following", 0, float)
    assert sites.destination.node.replica.group_commit.committed_clock == clock


@pytest.mark.slow
def test_a_restart_copies_missed_changes_and_keeps_other_prefixes(sites: Sites) -> None:
    write(sites.destination, {"key": "local", "value": "mine"})
    assert sites.mirror_once() == ExitCode.OK
    write(sites.source, *CHANGES)
    assert sites.mirror_once() == ExitCode.OK
    assert sites.are_equal()
    assert sites.destination.get("/v1/kv/local").body == b"mine"


@pytest.mark.slow
def test_a_source_that_deleted_everything_is_still_recognized(sites: Sites) -> None:
    assert sites.mirror_once() == ExitCode.OK
    for target in ("kv?prefix=app/", "mv?prefix=app/", "set/app/admins", "map/app/site"):
        sites.source.call("DELETE", f"/v1/{target}", None, ADMIN)
    assert sites.mirror_once() == ExitCode.OK
    assert not contents(sites.destination)
    assert sites.mirror_once() == ExitCode.OK  # two empty prefixes do not look like one cluster


@pytest.mark.slow
@pytest.mark.parametrize("side", ["source", "destination"])
def test_source_changes_are_followed_and_local_writes_undone(sites: Sites, side: str) -> None:
    with sites.following() as step_until:
        for change in CHANGES:
            write(getattr(sites, side), change)
            assert not sites.are_equal()
            step_until(sites.are_equal)
    assert sites.destination.get("/v1/kv/app/visits").body == (b"5" if side == "source" else b"7")


@pytest.mark.slow
def test_lost_watch_tokens_neither_interrupt_the_mirror_nor_lose_a_ttl(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    with sites.following() as step_until:
        monkeypatch.setattr(cursor, "find_reason_to_reset", lambda *_: "garbage-collected")
        write(sites.source, *CHANGES)
        step_until(sites.are_equal)


def test_a_ttl_reset_that_the_polls_miss_is_copied(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    with sites.following() as step_until:
        monkeypatch.setattr(replicator.ChangeFeed, "poll", lambda _: [])
        for key in ("app/text", "app/visits"):
            write(sites.source, {"key": key, "op": "touch", "ttl": 9_000})
            step_until(sites.are_equal)


@pytest.mark.slow
def test_a_key_that_expires_only_at_the_destination_is_copied_again(sites: Sites) -> None:
    assert sites.mirror_once() == ExitCode.OK
    with sites.following() as step_until:
        write(sites.destination, {"key": "app/text", "op": "touch", "ttl": 0.1})
        until(lambda: sites.destination.get("/v1/kv/app/text").status == 404)
        step_until(sites.are_equal)


@pytest.mark.slow
def test_two_nodes_of_one_cluster_are_refused(sites: Sites, capfd: Captured) -> None:
    flags = ("--to-token-file", str(sites.directory / "admin"), "--timeout", "60s")
    with running_cluster(2, accounts=sites.directory / "accounts", tuning=NO_GC) as cluster:
        first, second = cluster.nodes
        for key in ("outside", "app/inside"):  # first with an empty prefix
            write(first, {"key": key, "value": "x"})
            until(lambda key=key: second.call("GET", f"/v1/kv/{key}", None, ADMIN).status == 200)
            until(lambda: second.get("/readyz").body == b"ok\n")
            for account in ("admin", "reader"):
                code = Sites(first, second, sites.directory).mirror_once(*flags, account=account)
                assert code == ExitCode.USAGE
                assert "same cluster" in capfd.readouterr().err


@pytest.mark.parametrize("side", ["source", "destination"])
def test_a_proxy_that_withholds_the_markers_stops_the_mirror_before_any_write(
    sites: Sites, capfd: Captured, monkeypatch: pytest.MonkeyPatch, side: str
) -> None:
    request, url = Client.request, url_of(getattr(sites, side))

    def without_markers(client: Client, method: str, target: str, **options: Any) -> Reply:
        is_hidden = client.url == url and target.startswith("/v1/mirrors")
        return request(client, method, "/v1/unknown" if is_hidden else target, **options)

    monkeypatch.setattr(Client, "request", without_markers)
    assert sites.mirror_once() == ExitCode.FAILURE
    assert "serve /v1/mirrors" in capfd.readouterr().err
    assert not contents(sites.destination)


@pytest.mark.slow
def test_a_first_run_deletes_only_if_the_source_is_accepted(sites: Sites, capfd: Captured) -> None:
    write(sites.destination, {"key": "app/mine", "value": "x"})
    before = contents(sites.destination)
    assert sites.mirror_once() == ExitCode.CONFLICT
    assert "such as app/mine" in capfd.readouterr().err
    assert contents(sites.destination) == before
    assert sites.mirror_once("--accept-source") == ExitCode.OK
    assert sites.are_equal()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("account", "name", "reason"),
    [
        ("reader", "kvgossip", "ID differs"),
        ("reader", "kvgossip", "lacks the writes"),
        ("reader", "other", "secret differs"),
    ],
)
def test_another_cluster_changes_nothing(
    sites: Sites, capfd: Captured, account: str, name: str, reason: str
) -> None:
    assert sites.mirror_once(account=account) == ExitCode.OK
    if reason != "ID differs":
        (state,) = (sites.directory / "kvgossip").iterdir()
        revert_to_0_5_0(state, sites.source, sites.destination, "app/")
    with serving(disk_node(sites.directory / "other", cluster=name), uvloop.new_event_loop) as other:
        write(other, {"key": "app/text", "value": "wrong"}, {"key": "app/binary", "op": "delete"})
        assert sites.mirror_once(source=url_of(other)) == ExitCode.CONFLICT
        assert reason in capfd.readouterr().err
        assert sites.are_equal()
        assert sites.mirror_once(source=f"{url_of(other)},{url_of(sites.source)}") == ExitCode.OK
        assert sites.are_equal()
        assert sites.mirror_once("--accept-source", source=url_of(other)) == ExitCode.OK
        assert contents(sites.destination) == contents(other)


@pytest.mark.slow
def test_an_unreachable_or_incomplete_source_changes_nothing(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        down = f"http://127.0.0.1:{refusing.getsockname()[1]}"
        assert sites.mirror_once(source=f"{down},{url_of(sites.source)}") == ExitCode.OK
        assert sites.mirror_once(source=down) == ExitCode.UNREACHABLE
    with serving(memory_node(), uvloop.new_event_loop) as empty:
        reason = property(lambda node: "has not copied" if node is empty.node else None)
        monkeypatch.setattr(Node, "why_incomplete", reason)
        assert sites.mirror_once("--accept-source", source=url_of(empty)) == ExitCode.UNHEALTHY
    assert sites.are_equal()


@pytest.mark.slow
def test_a_narrowed_permission_deletes_nothing(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    reader = {"Authorization": "Bearer reader"}
    with sites.following() as step_until:
        grant(sites.directory, "read app/t")
        until(lambda: sites.source.call("GET", "/v1/kv/app/binary", None, reader).status == 403)
        with monkeypatch.context() as patch:
            # Let a comparison see the shortened listing before a poll or a watch notices the change.
            patch.setattr(replicator.Replicator, "_poll_all", lambda _: None)
            patch.setattr(replicator.Watches, "take_keys", lambda *_, **__: [])
            patch.setattr(comparison.Comparison, "due_s", 0.0)
            with pytest.raises(CommandError, match="read app/"):
                step_until(lambda: not sites.are_equal())
    assert sites.mirror_once("--accept-source") == ExitCode.FAILURE
    assert sites.are_equal()


@pytest.mark.slow
def test_a_node_that_is_behind_deletes_only_by_tombstone(sites: Sites, capfd: Captured) -> None:
    with running_cluster(2, allow_faults=True, tuning=NO_GC) as cluster:
        first, second = cluster.nodes
        write(first, {"key": "app/old", "value": "x"})
        until(lambda: second.get("/v1/kv/app/old").status == 200 and second.get("/readyz").body == b"ok\n")
        assert second.call("POST", "/v1/faults", b'{"drop_to": ["n1"], "drop_from": ["n1"]}').status == 200
        write(first, {"key": "app/recent", "value": "x"})
        assert sites.mirror_once(source=url_of(first)) == ExitCode.OK
        write(second, {"key": "app/old", "op": "delete"}, {"key": "app/new", "value": "x"})
        for _ in range(2):  # the missing write is remembered across restarts
            assert sites.mirror_once(source=url_of(second)) == ExitCode.UNHEALTHY
            assert "lacks writes" in capfd.readouterr().err
            assert sites.destination.get("/v1/kv?keys").json()["keys"] == ["app/new", "app/recent"]
        second.call("DELETE", "/v1/faults")
        until(lambda: sites.mirror_once(source=url_of(second)) == ExitCode.OK)


def test_wrong_settings_are_refused_before_any_write(sites: Sites, capfd: Captured) -> None:
    with pytest.raises(SystemExit, match="2"):
        sites.mirror_once("--prefix", "")
    assert sites.mirror_once(source=url_of(sites.destination)) == ExitCode.USAGE
    assert sites.mirror_once(source="ftp://x") == ExitCode.USAGE
    assert "--from ftp://x" in capfd.readouterr().err
    assert sites.mirror_once("--prefix", "pay/") == ExitCode.FAILURE
    assert "'read pay/'" in capfd.readouterr().err
    assert sites.mirror_once("--state-file", str(sites.directory / "accounts")) == ExitCode.FAILURE
    assert "state file" in capfd.readouterr().err
    assert not contents(sites.destination)


@pytest.mark.parametrize(("timeout_s", "wait"), [(0.5, "0.250"), (1.0, "0.500"), (10.0, "1.000")])
def test_a_node_that_is_behind_responds_before_the_timeout(timeout_s: float, wait: str) -> None:
    targets = []
    other = SimpleNamespace(
        pool=SimpleNamespace(timeout_s=timeout_s),
        request=lambda _, target, headers: targets.append(target) or SimpleNamespace(status=503),
    )
    source = object.__new__(Source)
    source._prefixes, source._session = ["app/"], "token"
    assert source.is_ahead_of(other)
    assert [parse_qs(urlsplit(target).query)["max-wait"] for target in targets] == [[wait]]
