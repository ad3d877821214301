"""``kvgossip account --cluster`` against one node. tests/docs/test_accounts.py runs it against three."""

import json
from collections.abc import Callable, Iterator
from io import BytesIO, TextIOWrapper
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.service.accounts import Unconfirmed
from tests.api.replicating_server import ADMIN, replicating_server
from tests.api.server import RunningServer, memory_node, serving
from tests.cli.host.test_account import cheap_password_hashes  # noqa: F401
from tests.security.accounts import basic

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RunningServer]:
    with replicating_server(tmp_path) as server:
        yield server


@pytest.fixture
def run(server: RunningServer, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{server.port}")
    monkeypatch.setenv("KVGOSSIP_TOKEN", ADMIN)

    def run(*argv: str, stdin: bytes = b"") -> tuple[int, str, str]:
        monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(stdin)))
        code = main(["account", *argv, "--cluster"])
        out, err = capsys.readouterr()
        return code, out.strip(), err

    return run


def logins(server: RunningServer, name: str, *secrets: str) -> list[int]:
    return [
        server.call("GET", "/v1/account", None, {"Authorization": basic(name, secret)}).status
        for secret in secrets
    ]


def test_token_is_rotated_with_and_without_overlap(run: Run, server: RunningServer) -> None:
    first = run("add", "app", "--token")[1]
    second = run("token", "app", "--keep-old")[1]
    assert logins(server, "app", first, second) == [200, 200]
    assert run("token", "app", "--drop-old")[0] == ExitCode.OK
    assert logins(server, "app", first, second) == [401, 200]
    third = run("token", "app")[1]
    assert logins(server, "app", second, third) == [401, 200]
    assert run("remove", "app") == (ExitCode.OK, "removed app", "")
    assert logins(server, "app", third) == [401]


def test_permissions_and_password_change_separately(run: Run, server: RunningServer) -> None:
    assert run("add", "zoë", "--write", "a/", stdin=b"first password\n")[1] == "zoë may write a/"
    assert run("add", "zoë", "--observe")[1] == "zoë may observe, write a/"
    assert run("remove", "zoë", "--write", "a/")[1] == "zoë may observe"
    assert logins(server, "zoë", "first password") == [200]
    assert run("password", "zoë", stdin=b"second password\n")[0] == ExitCode.OK
    assert logins(server, "zoë", "first password", "second password") == [401, 200]
    assert json.loads(run("list", "-o", "json")[1])[1]["rights"] == ["observe"]


def test_administrator_receives_their_own_new_token(run: Run, server: RunningServer) -> None:
    assert logins(server, "admin", run("token", "admin")[1], ADMIN) == [200, 401]


def test_errors_have_their_exit_codes(run: Run) -> None:
    for argv, expected, message in (
        (("remove", "nobody"), ExitCode.NOT_FOUND, "no account nobody"),
        (("remove", "admin"), ExitCode.CONFLICT, "the only account that can change accounts"),
        (("add", "admin", "--token"), ExitCode.CONFLICT, "already exists"),
        (("add", "a", "--token", "--password-file", "-"), ExitCode.USAGE, "not both"),
        (("password", "admin", "--drop-old", "--password-file", "-"), ExitCode.USAGE, "cannot be combined"),
        (("list", "--accounts", "file"), ExitCode.USAGE, "either --cluster or --accounts"),
    ):
        code, out, err = run(*argv)
        assert (code, out) == (expected, ""), argv
        assert message in err


def test_cluster_that_has_not_opted_in_says_how_to(run: Run) -> None:
    with serving(memory_node()) as other:
        code, _, err = run("add", "app", "--token", "--url", f"http://127.0.0.1:{other.port}")
    assert code == ExitCode.CONFLICT
    assert "kvgossip account replicate" in err


def test_only_an_unconfirmed_revocation_fails(
    run: Run, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def find_unconfirmed(*_: object) -> list[Unconfirmed]:
        return [Unconfirmed("n3", "is down")]

    monkeypatch.setattr("kvgossip.service.accounts._find_unconfirmed", find_unconfirmed)
    for argv, expected in (
        (("add", "app", "--token", "--observe"), ExitCode.OK),
        (("token", "app", "--keep-old"), ExitCode.OK),
        (("token", "app", "--drop-old"), ExitCode.UNDER_REPLICATED),
        (("remove", "app", "--observe"), ExitCode.UNDER_REPLICATED),
        (("token", "app"), ExitCode.UNDER_REPLICATED),
    ):
        code, out, err = run(*argv)
        assert code == expected, argv
        assert "n3 is down" in err
    assert logins(server, "app", out) == [200], "the new token is printed in spite of the failure"
