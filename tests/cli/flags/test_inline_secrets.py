"""No output shows a key, token or secret that was given in place of its file."""

import json
import os
import subprocess
import sys
import traceback
from pathlib import Path
from urllib.parse import quote

import pytest

import kvgossip
from kvgossip.cli.flags.command_settings import commands_of
from kvgossip.cli.main import build_parser
from kvgossip.client.errors import SettingError
from kvgossip.runtime.settings import SettingsError
from kvgossip.security.auth.password_hash import make_token
from kvgossip.security.invitation import Invitation
from tests.cli.commands import Captured, exit_code
from tests.cli.node_processes import EPHEMERAL_PORTS
from tests.suites import cases

MARK = "c0ffee42"
"""A part of every secret, and of each of its lines."""
LINE = f"{MARK}Zm9v+mFy" * 4
PEM = f"-----BEGIN PRIVATE KEY-----\n{LINE}\n{MARK}==\n-----END PRIVATE KEY-----\n"
SECRETS = {
    "PEM": PEM,
    "escaped PEM": PEM.replace("\n", "\\n"),
    "padded": LINE[:43] + "=",
    "32 characters": LINE[:32],
    "32 with slashes that a path loses": f"{LINE[:16]}//{LINE[:13]}/",
    "leading slash": "/" + LINE[:42] + "=",
    "wrapped": f"{LINE}\r\n{MARK}==\r\n",
    "wrapped and escaped": f"{LINE}\\n{MARK}==",
    "folded": f"{LINE} {MARK}==",
    "quoted": f'"{LINE}"',
    "slashes and one capital letter": f"/{MARK}/{MARK}Z/{MARK}/{MARK}",
    "signed link": f"https://vault.example/secret?signature={MARK}",
    "too long for a name": LINE * 100,
    "list": f"kvgossip-secrets\n{MARK}-a-passphrase\n",
    "token": f"{make_token()[:4]}{MARK}-".ljust(len(make_token()), "x"),  # the same in each worker
    "invitation": Invitation("0" * 8, bytes.fromhex(MARK * 4), ("n1:7701",)).text,
}
PATHS = (
    "secret.txt",
    LINE[:31],
    f"./{LINE}.pem",
    "certs/production/cluster/secretfile",
    "/usr/kvgossip/production/clustersecret",
    "/unmounted/kvgossip/production/secret",
    "/Unmounted/Kvgossip/Production2/secret",
    "deploy/production/secrets/admintoken",
    "my-production-cluster-secret-file-name",
    "my company files/production cluster secret",
)
REMEDY = "needs the name of a file"
OUTPUT_FILES = {"--trace", "--plot", "--to", "--state-file", "--keep", "--out", "--save-credentials"}
FILE_FLAGS = {
    (action.dest, flag): (path, command)
    for path, command in reversed(list(commands_of(build_parser())))
    for action in command._actions
    for flag in action.option_strings
    if action.option_strings[-1] not in OUTPUT_FILES
    and (action.metavar == "FILE" or (action.type is Path and action.metavar not in ("DIR", "FOLDER")))
}
"""Every flag that names a file to read, with the first command that has it."""
SERVE = ("serve", *EPHEMERAL_PORTS)
HTTPS = "https://127.0.0.1:1"


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("certs").mkdir()


def run(capsys: Captured, *words: str) -> tuple[object, str]:
    return exit_code(*words), "".join(capsys.readouterr())


@cases(("dest", "flag"), FILE_FLAGS, quick=2)
def test_every_file_flag_variable_and_key_hides_a_secret(
    dest: str, flag: str, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, command = FILE_FLAGS[dest, flag]
    outputs = [run(capsys, *path, "--print-config", flag, LINE)[1]]
    for setting in command.get_default("settings"):
        if setting.key == dest:
            Path("settings.toml").write_text(f"{'.'.join(setting.path)} = {json.dumps(PEM)}")
            outputs.append(run(capsys, *path, "--print-config", "--config", "settings.toml")[1])
            monkeypatch.setenv(setting.variable, PEM)
            outputs.append(run(capsys, *path, "--print-config")[1])
    for output in outputs:
        assert MARK not in output
        assert REMEDY in output


@pytest.mark.parametrize("secret", SECRETS.values(), ids=SECRETS)
def test_every_form_of_secret_is_hidden(
    secret: str, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcomes = [run(capsys, *SERVE, f"--secret-file={secret}")]
    for name in ("KVGOSSIP_SECRET_FILE", "KVGOSSIP_CONFIG"):
        monkeypatch.setenv(name, secret)
        outcomes.append(run(capsys, *SERVE))
    assert [code for code, _ in outcomes] == [1, 1, 2]
    for _, output in outcomes:
        assert MARK not in output
        assert REMEDY in output


@pytest.mark.parametrize("path", PATHS)
def test_a_mistyped_path_stays_visible(path: str, capsys: Captured) -> None:
    _, output = run(capsys, "get", "k", "--url", HTTPS, "--token-file", path)
    assert f"{Path(path)} cannot be read" in output


def test_an_existing_file_may_have_any_name(capsys: Captured) -> None:
    Path(LINE).touch()
    assert f'secret_file = "{LINE}"' in run(capsys, "serve", "--print-config", "--secret-file", LINE)[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ("get", "k", "--url", HTTPS, "--token-file"),
        ("get", "k", "--url", HTTPS, "--ca-file"),
        ("mirror", "--from", HTTPS, "--to", "https://127.0.0.1:2", "--prefix", "a/", "--from-token-file"),
        ("account", "add", "ada", "--accounts", "accounts", "--read", "a/", "--password-file"),
        ("account", "list", "--accounts"),
        (*SERVE, "--data-dir", "data", "--invitation-file"),
        (*SERVE, "--tls-cert"),
        (*SERVE, "--accounts"),
        (*SERVE, "--secret-file"),
        (*SERVE, "--config"),
        ("serve", "--print-config", "--tls-key"),
    ],
    ids=lambda words: f"{words[0]} {words[-1]}",
)
def test_the_exit_code_is_that_of_a_missing_file(words: tuple[str, ...]) -> None:
    def start(name: str) -> tuple[int, str]:  # in a child, because a starting node blocks its signals
        command = [sys.executable, "-m", "kvgossip", *words, name]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        return done.returncode, done.stdout + done.stderr

    expected, _ = start("missing")
    code, output = start(LINE)
    assert (code, MARK in output, REMEDY in output) == (expected, False, True)


def test_a_file_that_is_never_read_stops_nothing(capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVGOSSIP_CA_FILE", PEM)
    monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", LINE)
    monkeypatch.setenv("KVGOSSIP_TOKEN", "token")
    assert "refused" in run(capsys, "get", "k", "--url", "http://127.0.0.1:1")[1]
    kvgossip.Client("http://127.0.0.1:1").close()


@pytest.mark.parametrize(
    "words",
    [
        ("serve", "--secret", f"{MARK}-passphrase"),
        ("serve", f"--secret={MARK}-passphrase"),
        ("serve", "--sec", LINE),
        ("serve", f"--tls-k={PEM}"),
        ("serve", "--tls", PEM),
        ("serve", "--secret-file", LINE, f"{MARK}=="),
        ("serve", *f"--tls-key={PEM}".split()),
        ("serve", "--tls-key", *PEM.split()),
        ("get", "k", "--tok", SECRETS["token"]),
        ("incr", "k", "--secret", LINE),
        ("-s", LINE, "serve"),
        (PEM, "serve"),
        ("import", f"rediss://127.0.0.1:1?ssl_certfile={os.devnull}&ssl_keyfile={quote(PEM)}"),
        ("import", f"rediss://127.0.0.1:1?ssl_certfile={quote(PEM)}"),
        ("import", f"rediss://127.0.0.1:1?ssl_ca_certs={LINE}"),
    ],
    ids=lambda words: " ".join(words)[:30],
)
def test_a_usage_error_hides_a_secret(words: tuple[str, ...], capsys: Captured) -> None:
    code, output = run(capsys, *words)
    assert (code, MARK in output) == (2, False)


def test_an_unknown_flag_keeps_its_name_and_its_hint(capsys: Captured) -> None:
    assert "--secret ***. Did you mean --secret-file?" in run(capsys, "serve", "--secret", LINE)[1]


def test_a_value_of_the_wrong_type_is_hidden(capsys: Captured) -> None:
    Path("settings.toml").write_text(f"secret_file = {json.dumps([LINE, f'{MARK}-passphrase'])}")
    code, output = run(capsys, *SERVE, "--config", "settings.toml")
    assert (code, MARK in output, REMEDY in output) == (2, False, True)


@cases("secret", SECRETS.values(), ids=SECRETS, quick=2)
def test_no_traceback_shows_a_secret(secret: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SettingError, match=REMEDY) as caught, kvgossip.Client(HTTPS, ca_file=secret) as kv:
        kv.get("k")
    errors: list[BaseException] = [caught.value]
    monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", secret)
    for client in (kvgossip.Client, kvgossip.AsyncClient):
        with pytest.raises(SettingError) as caught:
            client(HTTPS)
        errors.append(caught.value)
    for name in ("secret_file", "tls_cert", "tls_key", "peer_tls_cert", "peer_tls_key", "tls_ca", "accounts"):
        with pytest.raises(SettingsError) as refused:
            kvgossip.Node(**{name: secret})
        errors.append(refused.value)
    for error in errors:
        assert REMEDY in str(error)
        assert MARK not in "".join(traceback.format_exception(error)) + repr(error.__context__)
