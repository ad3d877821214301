"""docs/reference/cli.md lists every command and exit code, and all pages use only valid commands."""

import re
from argparse import ArgumentParser
from collections.abc import Iterator
from pathlib import Path
from shlex import shlex

import pytest

from kvgossip.cli.flags.command_settings import commands_of
from kvgossip.cli.flags.parser import move_command_first, reject_unknown_arguments
from kvgossip.cli.main import build_parser
from kvgossip.terminal.exit_code import ExitCode
from tests.docs.markdown import ROOT, blocks, read, rows, section
from tests.docs.nodes import has_curl, run_section

PAGE = read("docs/reference/cli.md")
PAGES = ["README.md", *sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("docs/**/*.md"))]
_REDIRECTION = re.compile(r"\s\d?>\s*\S+")
_TAKES_A_NAME = ("-n", "-u", "--name", "-sf")
"""Options of kubectl, journalctl, docker and ln, after which ``kvgossip`` is an argument."""


def invocations(page: str) -> Iterator[list[str]]:
    """The arguments of every ``kvgossip`` in the scripts and examples of a page."""
    for block in blocks(page, "sh", "console"):
        for line in block.replace("\\\n", " ").splitlines():
            words = shlex(_REDIRECTION.sub(" ", line), posix=True, punctuation_chars=True)
            words.whitespace_split = True
            found: list[str] | None = None
            before = ""
            for word in [*words, ";"] if not line.startswith(("#", " ")) else ():
                if found is not None and re.fullmatch(r"[();<>|&]+", word):
                    yield found
                    found = None
                elif found is not None:
                    found += [word] if word != "…" else []
                elif Path(word).name == "kvgossip" and before not in _TAKES_A_NAME:
                    found = None if word.startswith("statefulset/") else []
                before = word


def test_every_command_is_listed() -> None:
    listed = {name.strip("`") for _, names in rows(section(PAGE, "Commands")) for name in names.split()}
    assert listed == {path[0] for path, _ in commands_of(build_parser())}


@pytest.fixture(scope="module")
def shared_parser() -> ArgumentParser:
    return build_parser()


@pytest.mark.parametrize("name", PAGES)
def test_every_documented_command_parses(shared_parser: ArgumentParser, name: str) -> None:
    for words in filter(None, invocations(read(name))):
        parser = build_parser() if "--print-config" in words else shared_parser  # that flag modifies it
        reject_unknown_arguments(*parser.parse_known_args(move_command_first(parser, words)))


def test_invocations_are_extracted_from_shell_blocks() -> None:
    page = "```sh\nsystemctl start kvgossip\ndocker exec n1 kvgossip set a b --tll 5s | cat  # no\n```\n"
    assert list(invocations(page)) == [[], ["set", "a", "b", "--tll", "5s"]]


def test_every_exit_code_is_listed() -> None:
    assert [int(row[0]) for row in rows(section(PAGE, "Exit codes"))] == [int(code) for code in ExitCode]


@pytest.mark.slow
@has_curl
def test_the_command_line_examples_do_what_they_say(tmp_path: Path) -> None:
    run_section(PAGE, "Examples", tmp_path, start_node=True)


@pytest.mark.slow
@has_curl
def test_the_import_and_export_examples_do_what_they_say(tmp_path: Path) -> None:
    run_section(read("docs/guides/import-export.md"), "Examples", tmp_path, start_node=True)


@pytest.mark.slow
def test_a_prefix_is_copied_and_moved_as_shown(tmp_path: Path) -> None:
    run_section(read("docs/guides/import-export.md"), "Copying or moving a prefix", tmp_path, start_node=True)


@pytest.mark.slow
def test_configuration_file_example_runs(tmp_path):
    run_section(read("docs/guides/import-export.md"), "Configuration files", tmp_path, start_node=True)


@pytest.mark.slow
def test_the_apply_example_does_what_it_says(tmp_path: Path) -> None:
    run_section(read("docs/guides/sync.md"), "Apply files", tmp_path, start_node=True)
