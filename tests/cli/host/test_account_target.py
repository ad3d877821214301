"""``kvgossip account`` changes the accounts that the nodes use, or nothing."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.client.nodes.credentials_file import CREDENTIALS_VARIABLE, CredentialsFile
from kvgossip.security.auth.accounts_file import read_accounts
from kvgossip.terminal.exit_code import ExitCode
from tests.api.replicating_server import ADMIN, replicating_server
from tests.api.server import url_of
from tests.cli.in_process import run_in_process
from tests.security.accounts import token, write_accounts
from tests.suites import cases

ADD = ("account", "add", "web", "--token")
ACTIONS = ("add new --token", "password web", "token web", "remove web", "revoke web 0", "list", "replicate")


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")


@pytest.fixture
def credentials(tmp_path: Path) -> Iterator[str]:
    with replicating_server(tmp_path) as server:
        file = CredentialsFile(tmp_path / "admin.toml", "admin", url_of(server), ADMIN, "")
        file.path.write_bytes(file.encode())
        yield str(file.path)


def cluster_has_web(credentials: str) -> bool:
    listing = run_in_process("account", "list", "--cluster", "--credentials-file", credentials)
    assert listing.returncode == ExitCode.OK
    return "web" in listing.stdout


@pytest.mark.parametrize("source", ["flag", "variable", "file"])
def test_a_credentials_file_selects_its_cluster(credentials: str, source: str) -> None:
    Path("settings.toml").write_text(f'credentials_file = "{credentials}"\n')
    flags, env = {
        "flag": (("--credentials-file", credentials), {"KVGOSSIP_ACCOUNTS": "accounts"}),
        "variable": ((), {CREDENTIALS_VARIABLE: credentials}),
        "file": (("--config", "settings.toml"), {}),
    }[source]
    assert run_in_process(*ADD, *flags, env=env).returncode == ExitCode.OK
    assert cluster_has_web(credentials)
    assert run_in_process("account", "remove", "web", *flags, env=env).returncode == ExitCode.OK
    assert not cluster_has_web(credentials)
    assert not Path("accounts").exists()


@pytest.mark.parametrize(("flags", "env"), [(("--accounts", "own"), {}), ((), {"KVGOSSIP_ACCOUNTS": "own"})])
def test_a_named_accounts_file_is_still_edited(
    credentials: str, flags: tuple[str, ...], env: dict[str, str]
) -> None:
    run_in_process("init")
    assert run_in_process(*ADD, *flags, env={CREDENTIALS_VARIABLE: credentials, **env}).returncode == 0
    assert list(read_accounts(Path("own"))) == ["web"]
    assert not cluster_has_web(credentials)


@cases(
    ("setup", "env"),
    [
        ("init", {}),
        ("init --node n1", {}),
        ("init --data-dir data", {}),
        ("init --data-dir ../data", {"KVGOSSIP_DATA_DIR": "../data"}),
    ],
    quick=2,
)
def test_after_init_no_action_uses_the_default_file(setup: str, env: dict[str, str]) -> None:
    assert run_in_process(*setup.split()).returncode == ExitCode.OK
    write_accounts(Path("accounts"), admin=[token("t"), "write", "operate"], web=[token("u")])
    before = Path("accounts").read_text()
    for action in ACTIONS:
        result = run_in_process("account", *action.split(), env=env)
        assert (result.returncode, result.stdout) == (ExitCode.USAGE, ""), action
        assert CREDENTIALS_VARIABLE in result.stderr
    assert Path("accounts").read_text() == before


def test_replicate_does_not_mark_the_default_file_beside_a_credentials_file() -> None:
    write_accounts(Path("accounts"), admin=[token("t"), "write", "operate"])
    result = run_in_process("account", "replicate", env={CREDENTIALS_VARIABLE: "admin.toml"})
    assert (result.returncode, "--accounts" in result.stderr) == (ExitCode.USAGE, True)
    assert run_in_process("account", "replicate").returncode == ExitCode.OK


def test_the_default_file_is_used_beside_an_open_node() -> None:
    Path("kvgossip-data/default").mkdir(parents=True)
    assert run_in_process(*ADD, env={"KVGOSSIP_URL": "not usable"}).returncode == ExitCode.OK
    assert list(read_accounts(Path("accounts"))) == ["web"]
