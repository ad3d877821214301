"""``apply``, ``load`` and ``import`` do not store the files that protect a cluster."""

import gzip
import os
import shutil
import tarfile
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from kvgossip.security.auth.password_hash import make_token
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, url_of
from tests.cli.in_process import run_in_process
from tests.formats.reading import ENCODINGS
from tests.node_fixtures import server_per_test

server = server_per_test
Run = Callable[[str], CompletedProcess[str]]
RELEASES = Path(__file__).parents[2] / "releases"
ADMIN = "../node/security/admin.toml"
WALKS = ("apply {} --all-files --prefix app/", "load {} app/")


@pytest.fixture
def run(server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Run commands in an empty directory, next to the data directory ``node``."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    assert run_in_process("init", "--data-dir", "../node").returncode == ExitCode.OK
    return lambda line: run_in_process(*line.split(), env={"KVGOSSIP_URL": url_of(server)})


def stored(server: RunningServer) -> set[str]:
    return {item["key"] for item in server.get("/v1/kv?prefix=&values").json()["items"]}


def check_only_stores(run: Run, server: RunningServer, *names: str) -> None:
    """Walk the directory with each command. It has no ordinary files but ``names``."""
    Path("motd").write_text("hello")
    for walk in WALKS:
        result = run(walk.format("."))
        assert result.returncode == ExitCode.OK, result.stderr
        assert "skipped" in result.stderr
        assert stored(server) == {f"app/{name}" for name in ("motd", *names)}, walk


def test_data_directories_of_any_name_and_release_are_skipped(run: Run, server: RunningServer) -> None:
    run("init")
    run("init --data-dir deep/state")
    run("backup ../saved")
    assert run("restore ../saved --into restored").returncode == ExitCode.OK
    for release in ("0.1.0", "0.16.0"):
        with tarfile.open(RELEASES / release / "data.tar.gz") as archive:
            archive.extractall(f"../{release}")
        shutil.move(next(Path(f"../{release}").rglob("stopped")), release)
    check_only_stores(run, server)


def test_links_do_not_lead_to_secrets(run: Run, server: RunningServer) -> None:
    Path("../node/settings.toml").write_text('profile = "wan"\n')
    links = {"a": "../node", "b": "../node/security", "c.toml": "../node/settings.toml", "d.toml": ADMIN}
    for name, target in links.items():
        Path(name).symlink_to(target)
    os.link(ADMIN, "hard.toml")
    check_only_stores(run, server)


def test_an_edited_or_converted_credentials_file_is_skipped(run: Run, server: RunningServer) -> None:
    text = Path(ADMIN).read_text()
    _, *lines, token = text.splitlines()
    for name, encode in ENCODINGS.items():
        Path(f"{name}.toml").write_bytes(encode(text))
    Path("reordered.toml").write_text("\n".join(["  " + token.replace('"', "'"), *lines, "timeout = 5"]))
    Path("admin.toml.bak").write_text(text.replace("\ntoken", "\n# token"))
    Path("bundle.toml").write_text("# more certificates\n" * 20_000 + text)
    check_only_stores(run, server)


def test_the_secrets_that_other_commands_write_are_skipped(run: Run, server: RunningServer) -> None:
    Path("token").write_text(run("account add ci --token --accounts accounts").stdout)
    Path("invitation").write_text(f"kvgossip serve --invitation {'a' * 40}@n1:7701\n")
    Path("secrets").write_text(f"kvgossip-secrets\n{'a' * 32}\n")
    run("certs tls n1")
    run("backup saved")
    Path("saved.gz").write_bytes(gzip.compress(Path("saved").read_bytes()))
    check_only_stores(run, server, "tls/ca.pem", "tls/n1.pem")


@pytest.mark.parametrize("root", ["../node", "../node/security", "link"])
def test_a_walk_cannot_start_among_a_node_s_files(run: Run, server: RunningServer, root: str) -> None:
    Path("link").symlink_to("../node/security")
    for walk in WALKS:
        result = run(walk.format(root))
        assert (result.returncode, "data directory" in result.stderr) == (ExitCode.FAILURE, True)
    assert not stored(server)


@pytest.mark.parametrize("line", ["apply db.toml app.toml --prefix app/", "import app.toml"])
def test_a_named_credentials_file_is_refused(run: Run, server: RunningServer, line: str) -> None:
    Path("db.toml").write_text("port = 1\n")
    shutil.copy(ADMIN, "app.toml")
    result = run(line)
    assert (result.returncode, "credentials file" in result.stderr) == (ExitCode.FAILURE, True)
    assert not stored(server)


def test_prune_spares_the_keys_of_a_skipped_file_unless_forced(run: Run, server: RunningServer) -> None:
    Path("db.toml").write_text("port = 1\n")
    shutil.copy(ADMIN, "admin.toml")
    server.put("/v1/kv/app/admin/token", b"stored earlier")
    run("apply . --prefix app/ --prune --yes")
    assert stored(server) == {"app/admin/token", "app/db/port"}
    run("apply . --prefix app/ --force-prune --yes")
    assert stored(server) == {"app/db/port"}


def test_a_user_s_own_files_are_stored(run: Run, server: RunningServer) -> None:
    """Even in a data directory, which may be a container's only writable volume."""
    files = {
        "influx.toml": 'url = "http://db"\ntoken = "abc"\n',
        "app.toml": f'[kvgossip]\ntoken = "{make_token()}"\n',
        "CURRENT": "v2\n",
        "secret": "hunter2\n",
        "security/ca.key": Path("../node/security/ca.key").read_text(),  # of an unknown CA
        "manual.md": "Write this:\n\naccount ci\n  token sha256:00\n",
    }
    Path("../node/site/security").mkdir(parents=True)
    for name, text in files.items():
        Path("../node/site", name).write_text(text)
    assert run("load ../node/site app/").stderr == ""
    assert stored(server) == {f"app/{name}" for name in files}
    assert run("export app/ --to ../node/keys.jsonl").returncode == ExitCode.OK
    assert run("import ../node/keys.jsonl").returncode == ExitCode.OK


def test_an_application_s_settings_with_its_token_are_applied(run: Run, server: RunningServer) -> None:
    Path("web.toml").write_text(f'workers = 4\ntoken = "{make_token()}"\n')
    assert run("apply . --prefix app/").returncode == ExitCode.OK
    assert stored(server) == {"app/web/workers", "app/web/token"}


def test_load_fails_for_what_may_be_a_cluster_secret_and_its_copies(run: Run, server: RunningServer) -> None:
    for name in ("secret", "new"):
        shutil.copy("../node/secret", name)
    Path("api_key").write_text("A" * 43 + "=\n")
    result = run("load . app/")
    assert (result.returncode, result.stderr.count("`kvgossip put`")) == (ExitCode.FAILURE, 2)
    assert run("apply . --all-files --prefix app/").returncode == ExitCode.OK
    assert stored(server) == {"app/api_key"}
