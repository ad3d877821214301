"""Commands that take a prefix cover its binary Redis keys, also for an account that is limited to it."""

import pytest

from kvgossip.cli.main import main
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import url_of
from tests.resp.port import redis_port
from tests.security.accounts import token, write_accounts
from tests.suites import cases

APP, ROOT = "a" * 40, "r" * 40
APP_KEYS = {b"app:a", b"app:\xff", b"app:\0"}


@pytest.fixture
def port(tmp_path):
    accounts = write_accounts(
        tmp_path / "accounts", app=[token(APP), "write app:"], root=[token(ROOT), "write", "operate"]
    )
    with redis_port(accounts=accounts) as port:
        yield port


@pytest.fixture(autouse=True)
def client(port):
    client = port.connect()
    client.pipeline(("auth", ROOT), "select 1", "set app:one v", "select 0")
    client("mset app:a v", b"app:\xff", "v", b"other\xff", "v")
    client("hset", b"app:\0", "f", "v")
    return client


@pytest.fixture
def run(port, monkeypatch):
    def run(account_token, *arguments):
        monkeypatch.setenv("KVGOSSIP_TOKEN", account_token)
        return main([*map(str, arguments), "--url", url_of(port.http)])

    return run


@cases(("account", "prefix"), [(ROOT, "app:"), (APP, "app:"), (APP, "")], quick=1)
def test_export_and_diff(client, run, tmp_path, account, prefix):
    file = tmp_path / "export"
    flags = ["--prefix", prefix] if prefix else []
    assert run(account, "export", *flags, "--to", file) == ExitCode.OK
    assert len(file.read_bytes().splitlines()) == len(APP_KEYS)
    assert run(account, "diff", file, *flags) == ExitCode.OK
    client("del", b"app:\xff", b"app:\0")
    assert run(account, "diff", file, *flags) == ExitCode.CONFLICT
    assert run(account, "import", file) == ExitCode.OK
    assert set(client("keys app:*")) == APP_KEYS


def test_delete(client, run, capsys):
    assert run(APP, "delete", "--prefix", "app:", "--yes") == ExitCode.CONFLICT
    assert run(APP, "delete", "--prefix", "app:", "--types", "kv", "--dry-run") == ExitCode.OK
    assert "would delete 2 keys" in capsys.readouterr().err
    assert run(APP, "delete", "--prefix", "app:", "--types", "kv", "--yes") == ExitCode.OK
    assert capsys.readouterr().out == "deleted 2 keys\n"
    assert client.pipeline("keys *", "select 1", "dbsize") == [[b"other\xff", b"app:\0"], "OK", 1]
    assert run(APP, "delete", "--prefix", "app:", "--types", "all", "--yes") == ExitCode.OK
    assert client.pipeline("select 0", "keys *") == ["OK", [b"other\xff"]]


def test_deleting_a_database_leaves_no_hashes(client, run, capsys):
    client.pipeline("select 1", "hset h f v")
    assert run(ROOT, "delete", "--prefix", "@kvgossip-db/1/", "--yes") == ExitCode.CONFLICT
    assert run(ROOT, "delete", "--prefix", "@kvgossip-db/1/", "--types", "all", "--yes") == ExitCode.OK
    assert client("dbsize") == 0


def test_rollback(client, run, tmp_path):
    assert run(ROOT, "backup", tmp_path / "backup") == ExitCode.OK
    client.pipeline(("del", *APP_KEYS, b"other\xff"), ("set", b"app:\xfe", "later"))
    assert run(ROOT, "restore", tmp_path / "backup", "--rollback", "--yes", "--prefix", "app:") == ExitCode.OK
    assert set(client("keys *")) == APP_KEYS


def test_import_adds_its_prefix_within_each_database(client, run, tmp_path):
    file = tmp_path / "export"
    assert run(ROOT, "export", "--to", file) == run(ROOT, "import", file, "--prefix", "new:") == ExitCode.OK
    assert set(client("keys new:app:*")) == {b"new:" + key for key in APP_KEYS}
    assert client.pipeline("select 1", "keys new:*")[1] == [b"new:app:one"]
    assert run(ROOT, "import", file, "--prefix", "@kvgossip-db/2/") == ExitCode.OK
    assert set(client.pipeline("select 2", "keys app:*")[1]) == APP_KEYS


def test_an_implied_prefix_keeps_watch_tokens_valid():
    plain = WatchTarget((b"\1app:",))
    assert WatchTarget((b"\1@kvgossip-db/0/app:", b"\1app:")).scope == plain.scope
    assert WatchTarget((b"\1@kvgossip-db/0/", b"\1app:")).scope != plain.scope
