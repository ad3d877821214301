"""``kvgossip run``: run a program with keys as its environment, and restart it on changes."""

import argparse
import os
import re
import signal
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from shlex import quote
from typing import NoReturn
lazy from shutil import which
lazy from subprocess import DEVNULL

from kvgossip.cli.flags.arguments import Commands, Extend, add_url, comma_separated
from kvgossip.cli.flags.key_selection import add_partial_prefix, check_prefix
from kvgossip.formats.text import body_from_json
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import escape, print_note
lazy from kvgossip.client import listings
lazy from kvgossip.client.http.urls import FLAG, prefix_target
lazy from kvgossip.client.values import JSON
lazy from kvgossip.tools.remote.client import Client, raw
lazy from kvgossip.tools.remote.readiness import prefer_ready_node
lazy from kvgossip.tools.watch.consumer import Handler
lazy from kvgossip.tools.watch.pending_changes import ChangeTracker, Event
lazy from kvgossip.tools.watch.supervisor import Supervisor


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "run",
        help="run a program with keys as environment variables",
        description="Loads the keys, starts the program, and restarts it whenever they change. With --prefix"
        " app/, the key app/db/host becomes the variable db_host. If the program exits, this"
        " command exits with the same code. If a key cannot be passed as a variable, the program does not"
        " start, and one that is already running keeps its variables until the key is corrected."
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
    add_partial_prefix(parser)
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
    from kvgossip.tools.watch.consumer import run_consumer

    prefixes = _prefixes(arguments.prefix)
    if not (prefixes and arguments.words):
        missing = "a PROGRAM" if prefixes else "--prefix"
        arguments.parser.error(
            f"{missing} is required, as in `kvgossip run --prefix app/ -- env`; to run a node, use"
            " `kvgossip serve`"
        )
    for prefix in prefixes:
        check_prefix(prefix, is_partial=arguments.partial_prefix)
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
    path = program if os.sep in program else which(program)
    if path is None:
        raise CommandError(
            f"{program} cannot be run because it is not in the PATH of `kvgossip run`; give its full path"
        )
    return os.path.join(os.curdir, path) if os.sep not in path else path


def _exec(executable: str, argv: list[str], environment: dict[bytes, bytes]) -> NoReturn:
    """Replace this process with the program. Raises ``CommandError`` if it cannot be run."""
    for signum in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and a program would inherit that
        signal.signal(signum, signal.SIG_DFL)
    try:
        os.execve(executable, argv, environment)
    except OSError as error:
        raise CommandError(f"{argv[0]} cannot be run: {error.strerror}") from None


# -- keeping the program running with the environment that the keys define
#
# The name of a variable is the key without its prefix, with ``_`` for each character that a shell does not
# accept in a name, as in envconsul (``-sanitize``, ``-upcase``). Keys override the variables of this process,
# and a later prefix overrides an earlier one. A JSON null, such as YAML's ``password:``, is an empty
# variable.


VARIABLE_BYTES_MAX = 128 << 10
"""The Linux limit, including the name, ``=`` and final NUL: ``MAX_ARG_STRLEN`` in execve(2)."""

_LOADS_CODE = r"""
    # Shells, and the programs that other programs start
    PATH | HOME | SHELL | SHELLOPTS | BASHOPTS | BASH_(ENV|LOADABLES_PATH|FUNC_\w+) | PROMPT_COMMAND | PS[0-4]
    | IFS | CDPATH | FPATH | ZDOTDIR | XDG_(CONFIG|DATA)_(HOME|DIRS)
    | EDITOR | VISUAL | (MAN|SYSTEMD_)?PAGER | BROWSER | LESS(OPEN|CLOSE) | (VIM|EX)INIT | (SSH|SUDO)_ASKPASS
    # The dynamic linker, and the plugins of libraries
    | LD_\w+ | DYLD_\w+ | GCONV_PATH | GLIBC_TUNABLES | OPENSSL_(CONF|CONF_INCLUDE|ENGINES|MODULES)
    | KRB5_CONFIG | SASL_PATH | GTK_(MODULES|PATH) | GIO_(EXTRA_MODULES|MODULE_DIR) | QT_\w*PLUGIN_PATH
    # Python
    | PYTHON(PATH|HOME|STARTUP|USERBASE|WARNINGS|BREAKPOINT|INSPECT|PLATLIBDIR|PYCACHEPREFIX|_PRESITE)
    | VIRTUAL_ENV | PIP_\w+ | UV_(\w*INDEX\w*|FIND_LINKS|CONFIG_FILE|ENV_FILE|PYTHON\w*|PROJECT\w*)
    | PYTEST_(ADDOPTS|PLUGINS) | GUNICORN_CMD_ARGS | UWSGI_\w+ | DJANGO_SETTINGS_MODULE | FLASK_APP
    # JavaScript, Perl and Ruby
    | NODE_(OPTIONS|PATH|REPL_EXTERNAL_MODULE) | (?i:NPM_CONFIG_\w+ | YARN_\w+) | BUN_OPTIONS
    | PERL5?LIB | PERL5(OPT|DB) | RUBY(LIB|OPT|PATH|GEMS_GEMDEPS) | GEM_(HOME|PATH) | BUNDLE_(GEMFILE|PATH)
    # The JVM and .NET
    | CLASSPATH | (JAVA|JRE)_HOME | (JAVA|JVM|CATALINA|MAVEN|GRADLE|SBT)_OPTS | \w*_JAVA_(OPTIONS|OPTS)
    | JAVA_(TOOL_)?OPTIONS | LOADER_(PATH|MAIN)
    | DOTNET_(STARTUP_HOOKS|ADDITIONAL_DEPS|ROOT\w*) | (CORECLR|DOTNET)_PROFILER\w*
    # Other languages, and build tools
    | PHPRC | PHP_INI_SCAN_DIR | LUA_(INIT|C?PATH)\w* | TCLLIBPATH | R_(PROFILE|ENVIRON|LIBS)\w*
    | JULIA_(LOAD|DEPOT)_PATH | ERL_([AZ]?FLAGS|LIBS) | ELIXIR_ERL_OPTIONS
    | GO(FLAGS|ROOT|PROXY|TOOLCHAIN) | RUSTC(_\w*WRAPPER)? | RUSTFLAGS | MAKE(FILES|FLAGS)
    # Tools whose settings name commands
    | GIT_(SSH|SSH_COMMAND|EXEC_PATH|ASKPASS|PAGER|\w*EDITOR|EXTERNAL_DIFF|PROXY_COMMAND|ALLOW_PROTOCOL)
    | GIT_(CONFIG\w*|(COMMON_|TEMPLATE_)?DIR) | TAR_OPTIONS | RSYNC_(RSH|CONNECT_PROG)
    | KUBECONFIG | AWS_CONFIG_FILE | DOCKER_CONFIG | KVGOSSIP_(EXEC|CONFIG|ALLOW_ENV)
    """
"""Well-known variables that choose which code a process runs. No such list is complete."""
_WORD = re.compile(rb"[\w-]*")


class ProgramRunner:
    """A ``Consumer`` of one watch per prefix. It starts the program only when all of them have caught up."""

    def __init__(
        self,
        executable: str,
        argv: Sequence[str],
        prefixes: Sequence[str],
        builder: EnvironmentBuilder,
        *,
        forwards_hup: bool,
    ) -> None:
        self._executable = executable
        self._argv = argv
        self._builder = builder
        self._trackers = {prefix: ChangeTracker(keeps_events=True) for prefix in prefixes}
        self._environment: dict[bytes, bytes] | None = None
        self._refusal = ""
        """Why the running program lacks the latest changes, if it does."""
        self._supervisor = Supervisor([signal.SIGHUP] if forwards_hup else [])

    def handler(self, prefix: str) -> Handler:
        return lambda event: self._trackers[prefix].handle_event(event["event"], event)

    def wait_s(self) -> float | None:
        """Return the seconds left of the debounce delay, or 0.0 if changes are due to be applied.

        Return None if no change is pending, or if a watch has not caught up.
        """
        if not all(tracker.is_caught_up for tracker in self._trackers.values()):
            return None
        waits_s = [tracker.wait_s() for tracker in self._trackers.values()]
        return min((wait_s for wait_s in waits_s if wait_s is not None), default=None)

    def react(self) -> None:
        """Start or restart the program if its environment has changed.

        Raises ``SystemExit`` if the program has exited, and ``CommandError`` if it cannot be run.
        """
        code = self._supervisor.poll()
        if code is not None:
            sys.exit(code)
        if self.wait_s() != 0.0:
            return
        items = {}
        for prefix, tracker in self._trackers.items():
            tracker.mark_reported()
            items[prefix] = [event for _, event in sorted((tracker.events or {}).items())]
        try:
            environment = self._builder.build(items)
        except CommandError as error:
            if self._environment is None:
                raise
            if str(error) != self._refusal:
                print_note(f"the program keeps its previous variables, because {error}")
            self._refusal = str(error)
            return
        self._refusal = ""
        if environment == self._environment:
            return  # only a content type or an overridden key has changed
        self.stop()
        self._environment = environment
        # The program runs in a background process group, where reading the terminal would suspend it.
        stdin = DEVNULL if os.isatty(0) else None
        self._supervisor.start(self._argv, environment, stdin=stdin, executable=self._executable)

    def stop(self) -> None:
        self._supervisor.stop()


class EnvironmentBuilder:
    """Builds the environment for each start of a program, and prints each warning once."""

    def __init__(self, *, upcase: bool, allowed: Collection[str] = ()) -> None:
        """``allowed``: the variables that load code and that keys may set nevertheless."""
        self._upcase = upcase
        self._allowed = allowed
        self._warnings: set[str] = set()

    def build(self, items_by_prefix: Mapping[str, Iterable[Event]]) -> dict[bytes, bytes]:
        """Return this process's environment, overlaid with a variable for each key.

        Raises ``CommandError`` if a key cannot be passed, because the program would use a default instead.
        """
        variables: dict[str, dict[bytes, str]] = {}
        warnings: list[str] = []
        has_keys = False
        for prefix, events in items_by_prefix.items():
            items = list(events)
            has_keys = has_keys or bool(items)
            if not has_keys:  # a prefix after one with keys holds overrides, which are optional
                warnings.append(
                    f"no key starts with {escape(prefix)}, so it sets no variables; check it with"
                    " `kvgossip list`"
                )
            variables |= self._variables(prefix, items, warnings)
        if problems := [
            problem for name, keys in variables.items() if (problem := self._problem(name, keys))
        ]:
            raise CommandError("; ".join(problems))
        for warning in warnings:
            if warning not in self._warnings:
                print(f"kvgossip: {warning}", file=sys.stderr)
        self._warnings = set(warnings)
        return {**os.environb, **{name.encode(): value for name, (value,) in variables.items()}}

    def _variables(
        self, prefix: str, items: Iterable[Event], warnings: list[str]
    ) -> dict[str, dict[bytes, str]]:
        """Return the distinct values of each variable, each with a key that has it."""
        variables: dict[str, dict[bytes, str]] = {}
        for item in items:
            name = re.sub(r"[^A-Za-z0-9_]", "_", item["key"][len(prefix) :].strip("/"))
            key, value = escape(item["key"]), body_from_json(item)
            if value == b"null" and item.get("type") == JSON:
                value = b""
            if name:
                variables.setdefault(name.upper() if self._upcase else name, {})[value] = key
            elif value:  # an empty one is a folder that was imported from Consul
                warnings.append(f"{key} is skipped because nothing follows the prefix {escape(prefix)}")
        return variables

    def _problem(self, name: str, keys: dict[bytes, str]) -> str | None:
        """Say why a variable cannot be set, and what to do about it."""
        (value, key), *others = keys.items()
        if others:
            return f"{' and '.join(keys.values())} give {name} different values: rename or delete one"
        if b"\0" in value or len(name) + len(value) + 2 > VARIABLE_BYTES_MAX:
            return (
                f"{key} is too large for a variable (128 KiB), or has a NUL byte: move it to another prefix"
            )
        if _loads_code(name, value) and name not in self._allowed and value != os.environb.get(name.encode()):
            return (
                f"anyone who can write {key} could run code as the program: delete the key, or accept that"
                f" with --allow-env {quote(name)}"
            )
        return None


def _loads_code(name: str, value: bytes) -> bool:
    if name == "ENV":  # the startup file of an interactive sh, but more often a word such as "production"
        return not _WORD.fullmatch(value)
    return re.fullmatch(_LOADS_CODE, name, re.VERBOSE) is not None
