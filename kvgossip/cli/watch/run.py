"""``kvgossip run``: run a program with keys as its environment, and restart it on changes."""

import argparse
import os
from typing import NoReturn

from kvgossip.cli.flags.arguments import Commands, Extend, add_url, comma_separated
from kvgossip.cli.flags.key_selection import check_prefix
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "run",
        help="run a program with keys as environment variables",
        description="Loads the keys, starts the program, and restarts it whenever they change. With --prefix"
        " app/, the key app/db/host becomes the variable db_host. If the program exits, this"
        " command exits with the same code."
        "\n\nTo run a node, use `kvgossip serve`.",
        epilog="example: kvgossip run --prefix app/ --upcase -- python app.py",
    )
    parser.add_argument(
        "words", metavar="PROGRAM", nargs="*", help="the program and its arguments; put -- before them"
    )
    parser.add_argument(
        "--prefix",
        action="append",
        help="load the keys that start with PREFIX; may be repeated, and a later prefix overrides an"
        " earlier one",
    )
    parser.add_argument(
        "--upcase", action="store_true", help="convert variable names to upper case, as in DB_HOST"
    )
    parser.add_argument(
        "--once",
        action="store_true",
        help="load the keys once and exec the program, which can then read from the terminal",
    )
    parser.add_argument(
        "--allow-env",
        metavar="NAME",
        type=comma_separated,
        action=Extend,
        default=(),
        help="let a key set this variable although it loads code, as PATH, LD_PRELOAD and PYTHONPATH do;"
        " may be repeated",
    )
    parser.add_argument(
        "--forward-hup",
        action="store_true",
        help="forward SIGHUP to the program, like SIGQUIT and SIGUSR1, instead of stopping it",
    )
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.cli.cluster.readiness import prefer_ready_node
    from kvgossip.cli.remote.client import Client, raw
    from kvgossip.cli.watch.consumer import run_consumer
    from kvgossip.cli.watch.runner import EnvironmentBuilder, ProgramRunner
    from kvgossip.client import listings
    from kvgossip.client.http.urls import FLAG, prefix_target

    prefixes = _prefixes(arguments.prefix)
    if not (prefixes and arguments.words):
        missing = "a PROGRAM" if prefixes else "--prefix"
        arguments.parser.error(
            f"{missing} is required, as in `kvgossip run --prefix app/ -- env`; to run a node, use"
            " `kvgossip serve`"
        )
    for prefix in prefixes:
        check_prefix(prefix)
    executable = _find_executable(arguments.words[0])
    builder = EnvironmentBuilder(upcase=arguments.upcase, allowed=arguments.allow_env)
    if arguments.once:
        client = Client(arguments.url)
        prefer_ready_node(client)
        items = {
            prefix: client.iterate(listings.items("kv", raw(prefix), values=FLAG)) for prefix in prefixes
        }
        _exec(executable, arguments.words, builder.build(items))
    runner = ProgramRunner(executable, arguments.words, prefixes, builder, forwards_hup=arguments.forward_hup)
    handlers = {
        prefix_target("kv", raw(prefix), {"watch": FLAG}): runner.handler(prefix) for prefix in prefixes
    }
    run_consumer(runner, arguments.url, handlers)


def _prefixes(setting: str | list[str] | None) -> list[str]:
    """Deduplicate the prefixes, keeping the last occurrence. If any is empty, return an empty list.

    ``setting`` is a single string if it came from a variable or a file.
    """
    prefixes = [setting] if isinstance(setting, str) else setting or []
    return list(dict.fromkeys(reversed(prefixes)))[::-1] if all(prefixes) else []


def _find_executable(program: str) -> str:
    """Search the ``PATH`` of this process, which no key can change. Raises ``CommandError``."""
    from shutil import which

    path = program if os.sep in program else which(program)
    if path is None:
        raise CommandError(
            f"{program} cannot be run because it is not in the PATH of `kvgossip run`; give its full path"
        )
    return os.path.join(os.curdir, path) if os.sep not in path else path


def _exec(executable: str, argv: list[str], environment: dict[bytes, bytes]) -> NoReturn:
    """Replace this process with the program. Raises ``CommandError`` if it cannot be run."""
    from signal import SIG_DFL, SIGPIPE, SIGXFSZ, signal

    for signum in (SIGPIPE, SIGXFSZ):  # Python ignores them, and a program would inherit that
        signal(signum, SIG_DFL)
    try:
        os.execve(executable, argv, environment)
    except OSError as error:
        raise CommandError(f"{argv[0]} cannot be run: {error.strerror}") from None
