"""Lenient parsing: options before the command, aliases, suggestions for typos, and ``help``."""

import json
import shlex

import pytest

from kvgossip.cli.flags.parser import ALIASES, move_command_first, subcommands_of
from kvgossip.cli.main import build_parser, main
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured, Run, exit_code
from tests.suites import cases


def usage_error(capfd: Captured, *argv: str) -> str:
    """The last line of a usage error."""
    assert exit_code(*argv) == ExitCode.USAGE
    return capfd.readouterr().err.splitlines()[-1]


@pytest.mark.slow
def test_options_may_precede_the_command(server: RunningServer, capfd: Captured) -> None:
    server.put("/v1/kv/words", b"x")
    url = url_of(server)
    for argv in (["--url", url, "get", "words"], [f"--url={url}", "--timeout", "5s", "get", "words"]):
        assert main(argv) == ExitCode.OK
        assert capfd.readouterr().out == "x"
    assert main(["--url", url, "-o", "json", "members", "-o", "plain"]) == ExitCode.OK
    assert capfd.readouterr().out.startswith("n1\talive"), "of two the later one counts"


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        ("--mv --url U get --mv k", "get --mv --url U --mv k"),
        ("--seeds 3 sim spread --steps", "sim spread --seeds 3 --steps"),
        ("--whole sim spread", "sim spread --whole"),
        ("--trace FILE serve", "serve --trace FILE"),
        ("get --url U ls", "get --url U ls"),
        ("--help get", "--help get"),
        ("--url U --help", "--help"),
    ],
)
def test_only_options_before_the_command_are_moved(argv: str, expected: str) -> None:
    assert move_command_first(build_parser(), argv.split()) == expected.split()


@cases(
    ("suggestion", "attempts"),
    [
        ("list", ["lsit"]),
        ("get", ["GET key", "gte"]),
        ("members", ["member list", "memebrs"]),
        ("sim spread", ["sim spred"]),
        ("map-get", ["map-gte", "help map-gte"]),
        ("set-add", ["setadd"]),
    ],
    quick=3,
)
def test_unknown_command_gets_a_suggestion(capfd: Captured, suggestion: str, attempts: list[str]) -> None:
    for argv in attempts:
        assert f"`kvgossip {suggestion}`?" in usage_error(capfd, *argv.split()), argv


@cases(
    ("argv", "advice"),
    [
        ("leav", "`kvgossip help`"),
        ("zzz", "`kvgossip help`"),
        ("sim zzz", "`kvgossip sim --help`"),
        ("help get get", "`kvgossip get`"),
        ("get key --ulr x", "--url?"),
        ("--ulr x get key", "--url?"),
        ("get key --ttl 5", "`kvgossip get --help`"),
        ("trace key other", "quotes"),
        ("load dir a/ --prefix a/", "PREFIX"),
        ("load dir a/ --prefix=a/", "PREFIX"),
        ("delete -key", "Put -- before"),
        ("\x1b[2J", r"'\x1b[2J'"),
    ],
    quick=3,
)
def test_other_usage_errors_get_advice(capfd: Captured, argv: str, advice: str) -> None:
    assert advice in usage_error(capfd, *argv.split())


INVALID_LINES = [
    *("", "got", "get", "get key --ur http://a", "put k f --value v", "members -o xml"),
    *("get --context x k", "put k --value v --context x", "delete k --context x"),
    *("get a b --etag", "get --mv a b --resolve x", "delete --mv a b --context x"),
    *("set k x --ttl 0", "set k x --ttl soon", "set k x --type text/ü", "set k x --if-match x --if-absent"),
    *(f"set k x --if-match {etag}" for etag in ("''", "ü", "'\"ü\"'")),
    *(f"list --limit {text}" for text in ("0", "-1", "x", "²")),
    *(f"check --members={text}" for text in ("0", "-1", "five", "")),
    *(f"get x --timeout={text}" for text in ("0", "0ms", "-1", "soon", "2d", "nan", "1e999")),
    *(f"serve --print-config --forget-after '{text}'" for text in ("", "d", "7y", "soon", "inf")),
]


@pytest.mark.parametrize("line", INVALID_LINES)
def test_an_invalid_command_line_is_a_usage_error(run: Run, line: str) -> None:
    assert run(*shlex.split(line)) == ExitCode.USAGE


@pytest.mark.parametrize(
    "argv", ["put --type text/html k f", "put k --type text/html f", "put k f --type text/html"]
)
def test_options_may_appear_between_positional_arguments(argv: str) -> None:
    arguments = build_parser().parse_args(argv.split())
    assert (arguments.key, arguments.file, arguments.type) == ("k", "f", "text/html")


def test_optional_positional_may_be_omitted_or_follow_an_option(
    server: RunningServer, capfd: Captured
) -> None:
    url = url_of(server)
    assert main(["diff", url, "--prefix", "words/", "--url", url]) == ExitCode.OK
    assert main(["diff", url, "--prefix", "words/", url]) == ExitCode.OK


def test_aliases_run_their_command(server: RunningServer, capfd: Captured) -> None:
    server.put("/v1/kv/short/a", b"x")
    server.put("/v1/kv/short/b", b"x")
    url = url_of(server)
    assert main(["rm", "short/a", "--url", url]) == ExitCode.OK
    assert main(["--url", url, "ls", "short/"]) == ExitCode.OK
    assert capfd.readouterr().out == "short/b\n"
    assert main(["help", "del"]) == ExitCode.OK
    assert "kvgossip delete" in capfd.readouterr().out
    assert not ALIASES.keys() & subcommands_of(build_parser()).keys()


def test_gc_is_an_alias_of_retirement(server: RunningServer, capfd: Captured) -> None:
    assert main(["gc", "-o", "json", "--url", url_of(server)]) == ExitCode.OK
    assert "held_up_by" in json.loads(capfd.readouterr().out)


@cases("path", [["get"], ["sim"], ["sim", "spread"]], quick=1)
def test_help_prints_what_the_flag_prints(capfd: Captured, path: list[str]) -> None:
    assert main(["help", *path]) == ExitCode.OK
    printed = capfd.readouterr().out
    assert exit_code(*path, "--help") == ExitCode.OK
    assert capfd.readouterr().out == printed
