"""A command that a message or a page offers can be pasted into a shell: every variable part is quoted.

Names and addresses of members come from other machines, and paths and IPv6 addresses have characters that a
shell interprets.
"""

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvgossip
from kvgossip.cli.main import COMMANDS, main
from kvgossip.errors import DamagedError

PACKAGE = Path(kvgossip.__file__).parent
SUGGESTED_COMMAND = re.compile(rf"\b(?:kvgossip (?:{'|'.join(COMMANDS)})|openssl|rm -r) [^`;:,\n]*")
PART = re.compile(r"\{(\d+)\}")
SAFE = {
    "security/auth/ledger.py": {"kind"},
    "cli/history/policies.py": {"flags"},
    "cli/keys/hints.py": {"flags"},
    "cli/host/account.py": {"credential_type"},
    "cli/host/certificate_directory.py": {"cert", "key", "ca", "url"},
    "runtime/startup.py": {"quoted_dir"},
    "security/auth/accounts_file.py": {"keyword"},
}
"""Variables that hold a constant, or were quoted before."""
AWKWARD = "it's $(a b)"


def unquoted_parts(source: str) -> Iterator[str]:
    """The expressions that an f-string puts into a command without ``quote``."""
    for text in ast.walk(ast.parse(source)):
        if isinstance(text, ast.JoinedStr):
            parts = text.values
            template = "".join(
                str(p.value) if isinstance(p, ast.Constant) else f"{{{i}}}" for i, p in enumerate(parts)
            )
            for index in PART.findall(" ".join(SUGGESTED_COMMAND.findall(template))):
                part = parts[int(index)]
                assert isinstance(part, ast.FormattedValue)
                if not ast.unparse(part.value).startswith("quote("):
                    yield ast.unparse(part.value)


@pytest.mark.slow
def test_messages_quote_what_they_put_into_a_command() -> None:
    assert list(unquoted_parts('f"{a}: run `kvgossip join {b} {quote(c)}`, or {d}"')) == ["b"]
    found = [
        f"{name}: {part}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if not (name := path.relative_to(PACKAGE).as_posix()).startswith("cli/lab/")
        for part in unquoted_parts(path.read_text())
        if part not in SAFE.get(name, ())
    ]
    assert not found


def test_pages_quote_what_they_put_into_a_command() -> None:
    scripts = "".join(path.read_text() for path in (PACKAGE / "api/ui").glob("*.js"))
    urls = re.findall(r"commandBox\(`kvgossip .*?--url (\S+)", scripts)
    assert len(urls) == scripts.count("commandBox(`") > 0
    assert all(url.startswith("${shellQuote(") for url in urls)


def test_the_repair_command_has_the_path_as_one_word() -> None:
    command = str(DamagedError(AWKWARD, "why")).split("`")[1]
    assert shlex.split(command) == ["kvgossip", "repair", "--data-dir", AWKWARD]


def test_the_commands_after_certs_have_each_path_as_one_word(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / AWKWARD
    assert main(["certs", str(directory), "n1"]) == 0
    serve, status = map(shlex.split, re.findall(r": (kvgossip .*)", capsys.readouterr().out))
    assert serve[3:8:2] == [str(directory / name) for name in ("n1.pem", "n1.key", "ca.pem")]
    assert status[3::2] == ["https://n1:7700", str(directory / "ca.pem")]
