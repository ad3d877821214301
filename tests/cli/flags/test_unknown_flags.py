"""An unknown flag is refused, and the password that it may carry is never printed."""

import shlex

import pytest

from kvgossip.cli.flags.parser import move_command_first, reject_unknown_arguments
from kvgossip.cli.main import build_parser
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured

PARSER = build_parser()


def parse(argv: str) -> None:
    reject_unknown_arguments(*PARSER.parse_known_args(move_command_first(PARSER, shlex.split(argv))))


def usage_error(capsys: Captured, argv: str) -> str:
    with pytest.raises(SystemExit) as exit_info:
        parse(argv)
    printed = capsys.readouterr()
    assert (exit_info.value.code, printed.out) == (ExitCode.USAGE, "")
    return printed.err


@pytest.mark.parametrize(
    ("argv", "remedy"),
    [
        ("serve -data-dir d", "--data-dir"),
        ("get k -ca-file=f", "--ca-file"),
        ("-version", "--version"),
        ("get -http-addr=a k", "kvgossip get --help"),
        ("-h myhost set k v", "kvgossip set --help"),
    ],
)
def test_a_flag_that_argparse_would_misread_is_refused(capsys: Captured, argv: str, remedy: str) -> None:
    assert remedy in usage_error(capsys, argv).splitlines()[-1]


@pytest.mark.parametrize(
    "argv",
    [
        "-a hunter2 get k",
        "-a hunter2 ping",
        "-h a -a hunter2 get k",
        "--token hunter2 get k",
        "--pass=hunter2 get k",
        "get k -a hunter2",
        "get k -token=hunter2",
        "incr k -a hunter2",
        "set -a hunter2 k v",
        "status --zzz --user root:hunter2",
        "status '--password=a hunter2'",
        "status --requirepass hunter2",
        "serve --requirepass hunter2",
        "serve -encrypt=hunter2",
        "serve -a hunter2",
        "account -a hunter2 list",
        "account add ada --password hunter2",
        "sim spread --password hunter2",
        "run --prefix a/ redis-cli -a hunter2",
    ],
)
def test_password_is_not_printed(capsys: Captured, argv: str) -> None:
    assert "hunter2" not in usage_error(capsys, argv)


@pytest.mark.parametrize(
    "argv",
    [
        "set k -- --port",
        "set k '--user=a b'",
        "incr k -1",
        "get k -ojson",
        "run --prefix a/ -- psql -p 1",
        "--idempotency-key list incr k",
        "--token account add ada",
    ],
)
def test_valid_command_is_accepted(argv: str) -> None:
    parse(argv)


@pytest.mark.parametrize("argv", ["-h get", "get -h k", "serve --join a --help", "serve --join a -h"])
def test_request_for_help_still_prints_it(capsys: Captured, argv: str) -> None:
    with pytest.raises(SystemExit) as exit_info:
        parse(argv)
    assert exit_info.value.code == ExitCode.OK
    assert capsys.readouterr().out.startswith("usage:")
