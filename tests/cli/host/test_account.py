"""``kvgossip account``: its edits to the accounts file, and its messages."""

import json
import os
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO, TextIOWrapper
from pathlib import Path
from time import sleep

import pytest

from kvgossip.cli.host.account import change_file
from kvgossip.cli.main import main
from kvgossip.security.auth.accounts_file import read_accounts, with_account
from kvgossip.security.auth.password_hash import PasswordHash, credential_id, token_hash
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured, RunWithOutput
from tests.cli.node_processes import EPHEMERAL_PORTS
from tests.cli.processes import command
from tests.cli.terminal import conversation
from tests.security.accounts import password, token, write_accounts
from tests.suites import cases
from tests.waiting import DEADLINE_S


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "accounts"


pytestmark = pytest.mark.usefixtures("cheap_password_hashes")


@pytest.fixture
def run(path: Path, capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> RunWithOutput:
    """Runs a command on the file, with a text on stdin. Returns its exit code, stdout and stderr."""

    def run(*argv: str, stdin: bytes = b"") -> tuple[int, str, str]:
        monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(stdin)))
        code = main(["account", *argv, "--file", str(path)])
        out, err = capsys.readouterr()
        return code, out, err

    return run


def permissions(path: Path, name: str) -> list[str]:
    return [str(permission) for permission in read_accounts(path)[name].permissions]


def test_the_first_account_makes_the_file(run: RunWithOutput, path: Path) -> None:
    code, out, err = run("add", "ada", "--write", "app/", stdin=b"correct horse\n")
    assert (code, out) == (ExitCode.OK, "ada may write app/\n")
    assert f"--accounts {path}" in err
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    (found,) = read_accounts(path)["ada"].passwords
    assert PasswordHash.parse(found).verify("correct horse")
    assert permissions(path, "ada") == ["write app/"]


@pytest.mark.parametrize(
    ("stdin", "message"),
    [
        (b"", "use --token"),
        (b"hunter2\n", "at least 8"),
        (b"hunter2 hunter2\nhunter2", "more than one line"),
        (b"hunter2 \xff\xfe", "not valid UTF-8"),
    ],
)
def test_a_password_that_cannot_be_used_changes_nothing(
    run: RunWithOutput, path: Path, stdin: bytes, message: str
) -> None:
    code, out, err = run("add", "ada", stdin=stdin)
    assert (code, out) == (ExitCode.USAGE, "")
    assert message in err
    assert "hunter2" not in err
    assert not path.exists()


@pytest.mark.slow
def test_password_is_prompted_twice_without_echo(path: Path) -> None:
    first, again = b"New password for ada: ", b"Repeat the password: "
    code, output = conversation(
        *("account", "add", "ada", "--read", "--file", str(path)),
        answers=[(first, b"correct horse"), (again, b"correct horse")],
    )
    assert code == ExitCode.OK, output
    assert b"horse" not in output
    assert PasswordHash.parse(read_accounts(path)["ada"].passwords[0]).verify("correct horse")
    code, output = conversation(
        *("account", "password", "ada", "--file", str(path)),
        answers=[(first, b"one horse"), (again, b"two horses")],
    )
    assert code == ExitCode.USAGE
    assert b"passwords differ" in output


def test_token_is_the_only_output_on_stdout(run: RunWithOutput, path: Path) -> None:
    code, out, err = run("add", "ci", "--token", "--read", "--operate")
    assert code == ExitCode.OK
    assert read_accounts(path)["ci"].tokens == (token_hash(out.removesuffix("\n")),)
    assert "ci may operate, read all keys" in err
    assert "job may take backups;" in run("add", "job", "--token", "--backup")[2]
    assert run("remove", "job")[0] == 0
    assert out.strip() not in path.read_text()


def test_adding_permissions_preserves_the_rest_of_the_file(run: RunWithOutput, path: Path) -> None:
    before = f"# mine\naccount ada\n   {password('x')}\n   write app/ \n# the rest\naccount ci\n   read\n"
    path.write_text(before)
    assert run("add", "ada", "--write", "web/", "--observe")[:2] == (
        ExitCode.OK,
        "ada may observe, write app/, write web/\n",
    )
    assert path.read_text() == before.replace(
        "   write app/ \n", "   write app/ \n   write web/\n   observe\n"
    )
    written = path.stat().st_mtime_ns, path.stat().st_ino
    assert run("add", "ada", "--write", "app/")[0] == ExitCode.OK, "again is no mistake"
    assert (path.stat().st_mtime_ns, path.stat().st_ino) == written


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        ((), "`kvgossip account password ada`"),
        (("--token",), "`kvgossip account token ada`"),
        (("--read", "--password-file", "-"), "`kvgossip account password ada`"),
    ],
)
def test_add_never_replaces_existing_credentials(
    run: RunWithOutput, path: Path, argv: tuple[str, ...], message: str
) -> None:
    write_accounts(path, ada=[password("x")])
    before = path.read_text()
    code, _, err = run("add", "ada", *argv, stdin=b"correct horse")
    assert code == ExitCode.FAILURE
    assert message in err
    assert path.read_text() == before


def test_empty_prefix_does_not_grant_all_keys(run: RunWithOutput, path: Path) -> None:
    code, _, err = run("add", "ada", "--write", "", stdin=b"correct horse")
    assert code == ExitCode.USAGE
    assert "use --write" in err
    assert not path.exists()


def test_password_rotation_with_and_without_overlap(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, ada=["read", password("first one")], eve=["read"])
    lines = path.read_text().splitlines()
    assert run("password", "ada", "--keep-old", stdin=b"second one")[0] == ExitCode.OK
    first, second = read_accounts(path)["ada"].passwords
    assert PasswordHash.parse(first).verify("first one")
    assert PasswordHash.parse(second).verify("second one")
    assert "--drop-old" in run("password", "ada", "--keep-old", stdin=b"third one")[2]
    assert "revoked 1 old" in run("password", "ada", "--drop-old")[1]
    assert read_accounts(path)["ada"].passwords == (second,)
    assert run("password", "ada", stdin=b"third one")[0] == ExitCode.OK
    (third,) = read_accounts(path)["ada"].passwords
    assert PasswordHash.parse(third).verify("third one")
    assert path.read_text().splitlines() == [*lines[:2], f"password {third}", *lines[3:]]


def test_token_rotation_with_and_without_overlap(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, ci=[token("first"), "read"])
    second = token_hash(run("token", "ci", "--keep-old")[1].strip())
    assert read_accounts(path)["ci"].tokens == (token_hash("first"), second)
    assert run("token", "ci", "--drop-old")[0] == ExitCode.OK
    assert read_accounts(path)["ci"].tokens == (second,)
    third = token_hash(run("token", "ci")[1].strip())
    assert read_accounts(path)["ci"].tokens == (third,)


def test_remove_deletes_a_permission_or_the_account(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, ada=[password("x"), 'write "app/"', "read"], ci=["operate"])
    assert run("remove", "ada", "--write", "app/")[1] == "ada may read all keys\n"
    code, _, err = run("remove", "ada", "--write", "app/")
    assert code == ExitCode.NOT_FOUND
    assert "ada may read all keys" in err
    assert run("remove", "ada")[1] == "removed ada\n"
    assert list(read_accounts(path)) == ["ci"]
    code, _, err = run("remove", "ci")
    assert code == ExitCode.FAILURE
    assert "the only account" in err
    assert list(read_accounts(path)) == ["ci"]


@pytest.mark.parametrize("action", ["password", "token", "remove"])
def test_an_unknown_account_is_not_found(run: RunWithOutput, path: Path, action: str) -> None:
    write_accounts(path, ada=[])
    code, _, err = run(action, "eve", stdin=b"correct horse")
    assert code == ExitCode.NOT_FOUND
    assert "`kvgossip account list`" in err


def test_list_shows_permissions_but_no_hashes(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, ada=[password("x"), "write app/"], ci=[token("a"), token("b"), "read"], eve=[])
    _, out, _ = run("list")
    assert [line.split("  ")[0] for line in out.splitlines()] == ["NAME", "ada", "ci", "eve"]
    assert "2 tokens" in out
    assert "nothing: locked" in out
    assert "scrypt" not in out
    assert "sha256" not in out
    assert json.loads(run("list", "-o", "json")[1])[0] == {
        "name": "ada",
        "passwords": 1,
        "tokens": 0,
        "rights": ["write app/"],
        "credentials": [
            {
                "id": credential_id(read_accounts(path)["ada"].passwords[0]),
                "type": "password",
                "created_ms": None,
                "node": None,
            }
        ],
    }


def test_a_broken_file_is_left_as_it_is(run: RunWithOutput, path: Path) -> None:
    path.write_text("account ada\nhunter2\n")
    code, _, err = run("add", "eve", "--read", stdin=b"correct horse")
    assert code == ExitCode.FAILURE
    assert "line 2:" in err
    assert path.read_text() == "account ada\nhunter2\n"


@pytest.mark.parametrize("word", ["password", "token"])
def test_plaintext_credential_in_the_file_gets_a_working_remedy(
    run: RunWithOutput, path: Path, word: str
) -> None:
    path.write_text(f"account ada\n  write app/\n  {word} hunter2hunter2\n")
    code, _, err = run(word, "ada", stdin=b"hunter2hunter2")
    remedy = f"`kvgossip account {word} ada --file {path}`"
    assert (code, remedy in err) == (ExitCode.FAILURE, True), err
    path.write_text("account ada\n  write app/\n")
    assert run(word, "ada", stdin=b"hunter2hunter2")[0] == ExitCode.OK
    assert read_accounts(path)["ada"].credential_hashes


def test_missing_directory_is_reported(run: RunWithOutput, path: Path, capsys: Captured) -> None:
    missing = path / "deeper" / "accounts"
    assert main(["account", "add", "ci", "--token", "--accounts", str(missing)]) == ExitCode.FAILURE
    out, err = capsys.readouterr()
    assert out == "", "a token that no file has opens nothing"
    assert f"{missing}" in err


def test_concurrent_edits_lose_no_update(path: Path) -> None:
    def add(name: str) -> None:
        def edit(text: str, _: object) -> str:
            sleep(0.002)  # without the lock, other threads would now read stale text
            return with_account(text, name, [])

        change_file(path, edit)

    names = [f"a{number}" for number in range(8)]
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(add, names))
    assert sorted(read_accounts(path)) == names


def test_file_defaults_to_the_accounts_setting(
    path: Path, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_accounts(path, ada=[])
    monkeypatch.setenv("KVGOSSIP_ACCOUNTS", str(path))
    assert main(["account", "list"]) == ExitCode.OK
    assert "ada" in capsys.readouterr().out


@pytest.mark.slow
def test_a_node_does_not_start_without_its_accounts(path: Path) -> None:
    serve = ("serve", *EPHEMERAL_PORTS, "--accounts", path)
    with command(*serve) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, out) == (ExitCode.FAILURE, "")
    (line,) = err.splitlines()
    assert f"accounts {path}" in line
    assert "`kvgossip account add NAME" in line


@pytest.mark.parametrize("last_end", [b"\r", b"\n", b"\r\n", b""])
def test_a_file_with_cr_line_ends_is_listed_and_changed(
    run: RunWithOutput, path: Path, last_end: bytes
) -> None:
    path.write_bytes(b"# accounts\raccount ada\r  write app/" + last_end)
    assert "ada" in run("list")[1]
    assert run("add", "ci", "--token", "--read")[0] == ExitCode.OK
    listed = read_accounts(path)
    assert list(listed) == ["ada", "ci"]
    assert [str(permission) for permission in listed["ada"].permissions] == ["write app/"]


@pytest.mark.parametrize(
    ("prefix", "refusal"),
    [
        ("app/*", "not a pattern"),
        ("@", "covers 16 Redis databases"),
        ("@kvgossip-db/1/", ""),
        ("app/key", ""),
    ],
)
def test_surprising_prefix_is_refused_but_can_be_removed(
    run: RunWithOutput, path: Path, prefix: str, refusal: str
) -> None:
    write_accounts(path, app=[token("t")])
    code, _, err = run("add", "app", "--write", prefix)
    assert (code, permissions(path, "app")) == ((2, []) if refusal else (0, [f"write {prefix}"]))
    assert refusal in err if refusal else not err
    write_accounts(path, app=[token("t"), f"write {prefix}"])
    (note,) = run("remove", "app", "--write", prefix)[2].splitlines()
    assert "--cluster" in note


def test_variables_for_a_connection_do_not_affect_the_file(
    run: RunWithOutput, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("URL", "TOKEN_FILE", "CA_FILE", "CLUSTER", "TIMEOUT"):
        monkeypatch.setenv(f"KVGOSSIP_{name}", "not usable")
    write_accounts(path, app=[token("t")])
    assert run("add", "app", "--observe") == (ExitCode.OK, "app may observe\n", "")
    code, _, err = run("remove", "app", "--observe", "--url", "http://127.0.0.1:7700")
    assert (code, permissions(path, "app")) == (ExitCode.USAGE, ["observe"])
    assert "add --cluster" in err


def test_wrong_account_is_reported_before_a_needless_password_file(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, app=[token("t")])
    assert run("add", "app", "--token", "--password-file", "-")[0] == ExitCode.FAILURE
    assert run("password", "nobody", "--drop-old", "--password-file", "-")[0] == ExitCode.NOT_FOUND


def test_replicate_needs_an_administrator_and_makes_later_edits_fail(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, admin=[token("t"), "write"], app=[token("u")])
    assert run("replicate")[0] == ExitCode.FAILURE
    assert "replicate" not in path.read_text()
    run("add", "admin", "--operate")
    assert run("replicate")[0] == ExitCode.OK
    text = path.read_text()
    for argv in (("remove", "app"), ("token", "app"), ("add", "app", "--read")):
        code, out, err = run(*argv)
        assert (code, out, path.read_text()) == (ExitCode.FAILURE, "", text)
        assert "--cluster" in err
    assert run("add", "rescue", "--token")[0] == run("remove", "rescue")[0] == ExitCode.OK


def test_a_second_replicate_promises_no_copy(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, admin=[token("t"), "write", "operate"])
    assert "copy 1 account" in run("replicate")[1]
    code, out, _ = run("replicate")
    assert (code, "already marked" in out) == (ExitCode.OK, True)
    run("add", "later", "--token")
    text = path.read_text()
    code, out, err = run("replicate")
    assert (code, out, path.read_text()) == (ExitCode.FAILURE, "", text)
    assert "local: later" in err


def test_a_credential_is_revoked_by_the_id_that_was_printed(run: RunWithOutput, path: Path) -> None:
    write_accounts(path, ci=[token("kept")])
    _, out, err = run("token", "ci", "--keep-old")
    created = credential_id(token_hash(out.strip()))
    assert created in err
    assert created in run("list")[1]
    assert run("revoke", "ci", created.upper())[0] == ExitCode.OK
    assert read_accounts(path)["ci"].tokens == (token_hash("kept"),)
    assert run("revoke", "ci", created)[0] == ExitCode.NOT_FOUND


@cases("redirection", ["", ">&-", ">/dev/full", "2>&1"], quick=2)
def test_a_token_that_cannot_be_printed_is_saved(path: Path, redirection: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    script = f'"$0" -m kvgossip account add app --token --file "$1" {redirection}'
    done = subprocess.run(
        ["sh", "-c", script, sys.executable, path],
        stdout=writer,
        stderr=subprocess.PIPE,
        text=True,
        check=False,
        env={**os.environ, "TMPDIR": str(path.parent)},
    )
    os.close(writer)
    (saved,) = path.parent.glob("kvgossip-token-*")
    assert done.returncode != ExitCode.OK
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    assert token_hash(saved.read_text().strip()) in path.read_text()
    assert (str(saved) in done.stderr) == (redirection != "2>&1")


@pytest.mark.parametrize("piped", ["", "second password"])
def test_add_refuses_a_password_that_it_does_not_read(
    run: RunWithOutput, path: Path, piped: str, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("add", "ada", "--token")
    reader, writer = os.pipe()
    os.write(writer, piped.encode())
    os.close(writer)
    with open(reader) as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        assert main(["account", "add", "ada", "--observe", "--file", str(path)]) == (2 if piped else 0)
        assert stdin.read() == piped
    assert ("already exists" in capsys.readouterr().err) == bool(piped)
    assert permissions(path, "ada") == ([] if piped else ["observe"])
