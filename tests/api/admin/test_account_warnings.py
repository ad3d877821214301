"""Warnings about the accounts of members, in the HTTP API, the metrics, ``check`` and ``status``."""

import json
from pathlib import Path
from typing import Any

import pytest

from kvgossip.api.admin.account_warnings import account_warnings
from kvgossip.cli.cluster import check
from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from tests.api.admin.command_line import Captured, run
from tests.api.admin.reported_states import set_members
from tests.api.server import RunningServer, disk_node, memory_node, serving
from tests.node_fixtures import server_per_module
from tests.runtime.nodes import peer_of
from tests.security.accounts import token, write_accounts
from tests.waiting import until

ADMIN = [token("sesame"), "write", "operate"]


server = server_per_module


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ("open open old unknown", {}),
        ("file:1 file:1 old unknown", {}),
        ("cluster:1 cluster:1 file:1 unknown", {}),
        ("cluster:1 cluster:2:left open::left old::left suspended::left open::replaced", {}),
        ("open file:1:left", {}),
        ("file:1 file:2 file:2", {"differ": ["n1"]}),
        ("cluster:1 cluster:2:down", {"differ": ["n2"]}),
        ("open file:1 open", {"open": ["n1", "n3"]}),
        ("file:1 file:2 open", {"open": ["n3"], "differ": ["n2"]}),
        ("cluster:1 old", {"outdated": ["n2"]}),
        ("cluster:1 suspended:2", {"suspended": ["n2"]}),
        ("suspended open old", {"open": ["n2"], "outdated": ["n3"], "suspended": ["n1"]}),
    ],
)
def test_warnings_name_the_affected_members(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, members: str, expected: dict[str, list[str]]
) -> None:
    set_members(monkeypatch, server, members)
    warnings = account_warnings(server.node)
    assert {warning.kind: warning.members for warning in warnings} == expected
    assert all(name in warning.text for warning in warnings for name in warning.members)


def test_a_difference_lists_every_group_briefly(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_members(monkeypatch, server, "file:1" + " file:2" * 7)
    (warning,) = account_warnings(server.node)
    assert "(n2, n3, n4, n5, n6 and 2 more vs. n1)" in warning.text
    assert "current accounts file" in warning.text


def test_an_open_member_is_reported_everywhere_and_changes_no_exit_code(
    tmp_path: Path, capsys: Captured
) -> None:
    accounts = write_accounts(tmp_path / "accounts", ada=ADMIN)
    with serving(memory_node("n1", accounts=accounts, open_peers=True)) as first:
        seed = peer_of(first.node)
        with serving(memory_node("n2", seeds=(seed,))) as second:
            until(lambda: second.get("/v1/cluster/check").json()["converged"] is True)
            for command in ("status", "check"):
                assert run(second, command) == ExitCode.OK
                assert "required on n2" in " ".join("".join(capsys.readouterr()).split())
                assert run(second, command, "-o", "json") == ExitCode.OK
                (warning,) = json.loads(capsys.readouterr().out)["accounts"]["warnings"]
                assert (warning["kind"], warning["members"]) == ("open", ["n2"])
            metrics = second.get("/metrics").body.decode()
            assert 'kvgossip_account_warnings{kind="open",members="n2"} 1.0' in metrics
            assert 'kvgossip_account_warnings{kind="differ",members=""} 0.0' in metrics


def test_a_blocked_opt_in_is_reported(tmp_path: Path) -> None:
    file = write_accounts(tmp_path / "accounts", ada=[*ADMIN, "replicate"])
    with serving(memory_node(accounts=file)) as server:
        (warning,) = account_warnings(server.node)
    assert warning.kind == "blocked"
    assert warning.text.startswith("n1 cannot")


@pytest.mark.parametrize(("settle_s", "is_reported"), [(600.0, False), (0.0, True)])
def test_check_gives_a_change_time_to_spread(
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Captured,
    settle_s: float,
    is_reported: bool,
) -> None:
    differ: Any = {"warnings": [{"kind": "differ", "members": ["n2"], "text": "the accounts differ"}]}
    responses = iter([differ, differ, {"warnings": []}])
    monkeypatch.setattr("kvgossip.api.admin.accounts.status_json", lambda node: next(responses))
    monkeypatch.setattr(check, "POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(check, "ACCOUNTS_SETTLE_S", settle_s)
    assert run(server, "check") == ExitCode.OK
    assert ("the accounts differ" in capsys.readouterr().err) is is_reported


@pytest.mark.slow
def test_invite_and_restore_explain_replicated_accounts(tmp_path: Path, capsys: Captured) -> None:
    (tmp_path / "token").write_text("sesame")
    (tmp_path / "secret").write_text("x" * 32)
    login = ("--token-file", tmp_path / "token")
    accounts = write_accounts(tmp_path / "accounts", ada=ADMIN)

    def restore(server: RunningServer, name: str, *flags: str) -> str:
        backup = tmp_path / f"{name}.kvgossip"
        assert run(server, "backup", backup, *login) == ExitCode.OK
        assert main(["restore", str(backup), "--into", str(tmp_path / name), "--yes", *flags]) == ExitCode.OK
        return capsys.readouterr().out

    with serving(disk_node(tmp_path / "n1", secret_file=tmp_path / "secret", accounts=accounts)) as server:
        assert "account confirm" not in restore(server, "before")
        write_accounts(tmp_path / "accounts", ada=[*ADMIN, "replicate"])
        until(lambda: bool(server.node.accounts.ledger))
        assert "surviving member" in restore(server, "member")
        assert "`kvgossip account confirm`" in restore(server, "copy", "--new-cluster", "b")
        assert run(server, "invite", *login) == ExitCode.OK
        notes = capsys.readouterr().err
        assert "no accounts file" in notes
        assert "add --accounts" not in notes
