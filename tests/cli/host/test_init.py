"""``kvgossip init``: the settings that it implies, and its cluster's invitations and credentials files."""

import json
import os
import signal
import stat
from pathlib import Path

import pytest

from kvgossip import AccessDeniedError, Client
from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.security import files
from kvgossip.store.directory.files import database_files
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.in_process import run_in_process
from tests.cli.node_processes import NodeSpec, Start
from tests.cli.processes import command, signal_and_wait
from tests.suites import cases
from tests.waiting import DEADLINE_S, until


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def init(data: Path, *flags: object):
    return run_in_process("init", "--data-dir", data, *flags)


def config_of(data: Path, *flags: object) -> str:
    result = run_in_process("serve", "--data-dir", data, "--print-config", *flags)
    assert result.stderr == ""
    return result.stdout


def test_a_second_run_changes_nothing_and_prints_the_same_line(data: Path) -> None:
    first = init(data, "--profile", "wan", "--cluster", "shop")
    assert first.stdout == f"export KVGOSSIP_CREDENTIALS_FILE={data}/security/admin.toml\n"
    before = contents(data)
    assert all(stat.S_IMODE(path.stat().st_mode) == 0o600 for path in before)
    for flags in ((), ("--profile", "wan", "--cluster", "shop")):
        again = init(data, *flags)
        assert (again.returncode, again.stdout) == (0, first.stdout)
        assert "nothing was changed" in again.stderr
    for flag, value in (("--profile", "lan"), ("--cluster", "other"), ("--listen", ":1")):
        refused = init(data, flag, value)
        assert refused.returncode == ExitCode.USAGE
        assert f"with {flag}" in refused.stderr
    assert contents(data) == before


def test_the_directory_implies_settings_that_the_user_can_override(data: Path) -> None:
    init(data, "--profile", "wan", "--cluster", "shop")
    config = config_of(data)
    for line in ('listen = ":7700"', 'cluster = "shop"', 'profile = "wan"', "probe_interval_ms = 5000"):
        assert f"\n{line}  #" in config
    for key, name in (
        ("secret_file", "secret"),
        ("tls_cert", "security/node.pem"),
        ("accounts", "security/accounts"),
    ):
        assert f'\n{key} = "{data / name}"  # data directory' in config
    assert "probe_interval_ms = 5000" not in config_of(data, "--profile", "lan")
    own = run_in_process("serve", "--data-dir", data, "--print-config", "--tls-cert", "own.pem").stdout
    assert "# tls_key is not set" in own


@pytest.mark.parametrize("flags", [("--listen", ":x"), ("--node", " n1"), ("--cluster", "x" * 65)])
def test_a_setting_that_serve_would_refuse_is_not_saved(data: Path, flags: tuple[str, str]) -> None:
    assert init(data, *flags).returncode == ExitCode.USAGE
    assert not data.exists()


def test_a_secured_node_does_not_start_without_its_secret(data: Path) -> None:
    init(data)
    (data / "secret").unlink()
    result = run_in_process("serve", "--data-dir", data, "--print-config")
    assert "start: secret-file" in result.stderr


@cases("writes", range(6), quick=2)
def test_an_interrupted_run_is_completed_by_the_next(
    data: Path, monkeypatch: pytest.MonkeyPatch, writes: int
) -> None:
    replace, done = os.replace, []

    def fail_late(source: str, target: Path) -> None:
        if len(done) == writes:
            raise OSError(28, "No space left on device")
        done.append(replace(source, target))

    with monkeypatch.context() as patch:
        patch.setattr(files.os, "replace", fail_late)
        assert "No space left" in init(data, "--profile", "wan").stderr
    assert 'listen = "127.0.0.1:7700"' in config_of(data)
    assert "Created a secret" in init(data, "--profile", "wan").stderr
    assert CredentialsFile.read(data / "security/admin.toml").ca == (data / "security/ca.pem").read_text()


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("joined.toml", 'seeds = ["n1:7701"]', "a cluster"),
        ("applicant", "a" * 32, "a cluster"),
        ("thesis.tex", "", "data directory"),
    ],
)
def test_a_directory_with_another_use_is_left_alone(
    data: Path, name: str, content: str, message: str
) -> None:
    data.mkdir()
    (data / name).write_text(content)
    assert message in init(data).stderr
    assert list(data.iterdir()) == [data / name]


def test_an_invitation_is_not_ignored_where_init_ran_by_mistake(data: Path) -> None:
    init(data)
    result = run_in_process("serve", "--data-dir", data, "--invitation", f"cf3841cc{'00' * 16}@127.0.0.1:1")
    assert result.returncode == ExitCode.USAGE
    assert "first node" in result.stderr


def test_a_member_ignores_its_invitation_even_if_it_holds_the_administrators_file(data: Path) -> None:
    init(data)
    (data / "joined.toml").write_text('seeds = ["n1:7701"]')
    config_of(data, "--invitation", f"cf3841cc{'00' * 16}@127.0.0.1:1")


def test_invite_names_a_stopped_node_and_leaves_no_invitation_open(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    init(data)
    monkeypatch.setattr("kvgossip.cli.cluster.invite.STARTUP_TIMEOUT_S", 0)
    result = run_in_process("invite", "--data-dir", data)
    assert (result.returncode, result.stdout) == (ExitCode.UNREACHABLE, "")
    assert "start it first" in result.stderr
    assert "open" not in run_in_process("invite", "--data-dir", data, "--list").stdout


@pytest.fixture
def a(node_specs: list[NodeSpec]) -> NodeSpec:
    return node_specs[0]


def secure(node: NodeSpec, *flags: object) -> Path:
    """Run ``init``, and return the administrator's credentials file."""
    result = init(node.data_dir, "--listen", node.api, *flags)
    assert result.returncode == 0, result.stderr
    return node.data_dir / "security/admin.toml"


def invite(node: NodeSpec) -> str:
    result = run_in_process("invite", "--data-dir", node.data_dir)
    assert result.returncode == 0, result.stderr
    return result.stdout.split()[-1]


@pytest.mark.slow
def test_a_solitary_node_is_secured_with_its_keys_but_not_while_it_runs(a: NodeSpec, start: Start) -> None:
    node = start(a)
    assert a.run("set", "k", "v").returncode == 0
    assert "is in use" in init(a.data_dir).stderr
    assert signal_and_wait(node, signal.SIGTERM) == 0
    assert "cluster kvgossip" in init(a.data_dir, "--cluster", "other").stderr
    admin = secure(a)
    node = start(a)
    with Client(credentials_file=admin) as client, Client(credentials_file=admin, token="") as anonymous:
        assert client.get("k") == "v"
        with pytest.raises(AccessDeniedError):
            anonymous.get("k")
    health = run_in_process("status", "--local", env={"KVGOSSIP_DATA_DIR": str(a.data_dir)})
    assert health.returncode == 0, "the image's health check finds the port and the certificate"

    until(
        lambda: (
            "cluster" in run_in_process("account", "list", "--cluster", "--credentials-file", admin).stdout
        )
    )
    assert signal_and_wait(node, signal.SIGTERM) == 0
    (a.data_dir / "security/ca.pem").unlink()
    assert "already belongs" in init(a.data_dir).stderr, "its new token would not work"


@pytest.mark.slow
def test_any_member_passes_on_the_profile_and_the_ca_but_no_local_account(
    node_specs: list[NodeSpec], start: Start
) -> None:
    a, b, c = node_specs
    admin = secure(a, "--profile", "wan", "--cluster", "shop")
    accounts = a.data_dir / "security/accounts"
    shared = accounts.read_text()
    assert run_in_process("account", "add", "rescue", "--operate", "--token", "--accounts", accounts).stdout
    start(a)
    start(b, "--invitation", invite(a))
    start(c, "--invitation", invite(b))
    assert (c.data_dir / "security/accounts").read_text() == shared
    assert not (c.data_dir / "security/admin.toml").exists()
    assert "probe_interval_ms = 5000" in config_of(c.data_dir)
    status = ("status", "-o", "json", "--credentials-file", admin, "--url", c.api)
    until(lambda: run_in_process(*status).returncode == 0, "c accepts the administrator")
    assert json.loads(run_in_process(*status).stdout)["cluster"] == "shop"


@pytest.mark.slow
def test_a_saved_credentials_file_is_private_and_replaces_only_its_own_account(
    a: NodeSpec, start: Start, tmp_path: Path
) -> None:
    admin, file = secure(a), tmp_path / "app.toml"
    start(a)

    def account(*words: object):
        return run_in_process("account", *words, "--credentials-file", admin)

    until(lambda: "cluster" in account("list", "--cluster").stdout, "the accounts are replicated")
    for path, message in (
        (admin, "file of app"),
        (tmp_path / "no/file", "cannot be written"),
    ):
        refused = account("add", "app", "--write", "app/", "--save-credentials", path)
        assert refused.returncode == ExitCode.USAGE
        assert message in refused.stderr
    assert "app" not in account("list", "--cluster").stdout
    added = account("add", "app", "--write", "app/", "--save-credentials", file)
    first = CredentialsFile.read(file)
    assert first.token not in added.stdout + added.stderr
    assert CredentialsFile.read(admin).token not in file.read_text()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    with Client(credentials_file=file) as client:
        client.set("app/k", "v")
        assert account("token", "app", "--drop-old", "--save-credentials", file).returncode == ExitCode.USAGE
        assert account("token", "app", "--save-credentials", file).returncode == 0
        assert CredentialsFile.read(file).token != first.token
        assert client.get("app/k") == "v", "a running client reads the new token"
    same = run_in_process(
        "mirror", "--prefix", "app/", "--from-credentials-file", file, "--to-credentials-file", admin
    )
    assert "same node" in same.stderr


@pytest.mark.slow
def test_a_first_node_that_has_lost_its_database_founds_no_second_cluster(
    node_specs: list[NodeSpec], start: Start
) -> None:
    a, b, _ = node_specs
    admin = secure(a)
    first = start(a)
    start(b, "--invitation", invite(a))
    with Client(credentials_file=admin) as client:
        client.set("k", "v", replicas=2)
        at_b = ("--credentials-file", admin, "--url", f"https://{b.api}")
        until(lambda: run_in_process("get", "k", *at_b).stdout == "v", "the survivor accepts the accounts")
        first.kill()
        first.wait()
        for file in database_files(a.data_dir):
            file.unlink()
        with command("serve", "--data-dir", a.data_dir, "--peer-listen", a.peer) as alone:
            assert "--seeds" in alone.communicate(timeout=DEADLINE_S)[1]
        start(a, "--seeds", b.peer)
        until(
            lambda: run_in_process("get", "k", "--credentials-file", admin).stdout == "v", "it has the data"
        )


@pytest.mark.slow
def test_a_command_without_credentials_is_told_what_it_lacks(a: NodeSpec, start: Start) -> None:
    secure(a)
    start(a)
    local = {"KVGOSSIP_LISTEN": a.api}
    assert "KVGOSSIP_CREDENTIALS_FILE" in run_in_process("status", env=local).stderr
    assert "or add --data-dir" in run_in_process("invite", env=local).stderr
