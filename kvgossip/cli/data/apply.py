"""``kvgossip apply``: make the ``kv`` keys under a prefix equal to configuration files."""

import argparse
import sys
from shlex import quote

from kvgossip.cli.flags.arguments import Commands, add_format, add_url
from kvgossip.cli.flags.key_selection import add_partial_prefix, check_prefix
from kvgossip.cli.flags.read_options import add_read_options, read_options
from kvgossip.formats.text import pluralize
from kvgossip.terminal.exit_code import CommandError, ExitCode, usage_error
from kvgossip.terminal.output import require_confirmation
from kvgossip.terminal.progress import PROGRESS, reporting_progress
from kvgossip.terminal.stdout import StdoutError
lazy from kvgossip.cli.data.apply_report import Report, undo_command
lazy from kvgossip.tools.apply.files import SourceFiles
lazy from kvgossip.tools.apply.writer import ConditionalWriter, Planner


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "apply",
        help="update the keys under a prefix to match configuration files",
        description="Reads YAML, JSON, TOML, INI, Java properties and .env files, lists the keys that it will"
        " add, change and delete, and writes only those. If any file is invalid, nothing is written. A key"
        " that changes on the node in the meantime is reported and left alone, and the exit code is then 6."
        "\n\nThe keys of a file go directly under PREFIX. In a directory, they also get the file's path"
        " without its extension: host in db/main.yaml becomes db/main/host. Hidden files and those"
        " with no known extension are skipped, even with --input-format; name such a file as a PATH. Data"
        " directories, credentials files and a cluster's other secrets are never read."
        "\n\nIf --url has several nodes, the files are compared at each one that responds, so that the result"
        " also holds after a network partition.",
        epilog="examples:\n  kvgossip apply app.yaml --prefix app/ --dry-run --diff"
        "\n  kvgossip apply config/ --prefix app/ --prune --yes"
        "\n  kvgossip apply config/ --prefix app/ --prune --check",
    )
    parser.add_argument("paths", metavar="PATH", nargs="+", help="a file or a directory; - is stdin")
    prefix = parser.add_mutually_exclusive_group(required=True)
    prefix.add_argument("--prefix", dest="apply_prefix", metavar="PREFIX", help="the prefix, such as app/")
    prefix.add_argument(
        "--no-prefix", dest="has_no_prefix", action="store_true", help="put no prefix before the keys"
    )
    add_partial_prefix(parser)
    parser.add_argument(
        "--prune",
        action="append_const",
        const="absent",
        help="also delete the keys under PREFIX that the files lack",
    )
    parser.add_argument(
        "--force-prune",
        dest="prune",
        action="append_const",
        const="unread",
        help="like --prune, but also delete the keys of files that are empty, skipped or excluded",
    )
    parser.add_argument("--yes", "-y", action="store_true", help="with --prune, do not ask for confirmation")
    parser.add_argument("--dry-run", action="store_true", help="list what would change, and change nothing")
    parser.add_argument(
        "--check",
        dest="checks_drift",
        action="store_true",
        help="like --dry-run, but the exit code is 6 if anything would change",
    )
    parser.add_argument(
        "--diff",
        dest="shows_diff",
        action="append_const",
        const="source",
        help="also show the new values and the stored values that they replace, including any secrets; a"
        " deleted key shows its stored value, wherever that came from",
    )
    parser.add_argument(
        "--diff-all",
        dest="shows_diff",
        action="append_const",
        const="external",
        help="like --diff, but also show values from the environment, or from links that leave the directory",
    )
    parser.add_argument(
        "--exclude",
        metavar="PATTERN",
        action="append",
        help="skip the files and directories whose name or path matches, such as '*.local.yaml'; may be"
        " repeated",
    )
    parser.add_argument(
        "--allow-partial",
        action="store_true",
        help="go on even if the node may lack data, or the account may read only a part of PREFIX",
    )
    parser.add_argument(
        "--all-files",
        action="store_true",
        help="store each file in a directory with no known extension as one value, instead of skipping it",
    )
    add_read_options(parser)
    add_format(parser, "json prints one object with the changes and their results (default: plain)")
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    pruned, shown = arguments.prune or (), arguments.shows_diff or ()
    source = _read_source(arguments)
    planner = Planner(
        source, prunes=bool(pruned), prunes_unread="unread" in pruned, allows_partial=arguments.allow_partial
    )
    plan = planner.make_plan(arguments.url)
    hidden_keys = () if "external" in shown else source.external_keys
    report = Report(
        plan, is_json=arguments.format == "json", shows_values=bool(shown), hidden_keys=hidden_keys
    )
    if arguments.format != "json":
        try:
            report.print_plan(sys.stdout)
        except StdoutError:
            if plan.changes and not (arguments.dry_run or arguments.checks_drift):
                PROGRESS.summary = "nothing was changed; run the command again with its output in a file"
            raise
    if arguments.dry_run or arguments.checks_drift:
        report.print_dry_run()
        return ExitCode.CONFLICT if arguments.checks_drift and plan.changes else ExitCode.OK
    if plan.deletes and not arguments.yes:
        if arguments.format == "json":
            report.print_plan(sys.stderr)
        keys = f"{pluralize(len(plan.deletes), 'key')} under {plan.prefix}"
        require_confirmation(f"apply the changes, and delete {keys}")
    writer = ConditionalWriter()
    try:
        with reporting_progress(lambda: "run the command again to apply the remaining changes"):
            writer.write(plan)
    finally:  # after an error or Ctrl-C, the user still needs to know what was written
        report.print_results(writer.results, undo_command(arguments, plan.prefix, writer.results))
    return writer.exit_code


def _read_source(arguments: argparse.Namespace) -> SourceFiles:
    prefix = arguments.apply_prefix or ""
    check_prefix(prefix, is_partial=arguments.partial_prefix)
    if arguments.prune and not prefix:
        raise usage_error("--prune would cover every key; give a prefix such as --prefix app/")
    options = read_options(arguments)._replace(expects_settings=True)
    given = arguments.exclude or []
    excludes = [given] if isinstance(given, str) else given  # a variable holds a single pattern
    source = SourceFiles(prefix, options, stores_all_files=arguments.all_files, excludes=excludes)
    source.read(arguments.paths)
    if arguments.prune and not source:
        raise CommandError(
            f"the source has no keys, so --prune would delete everything under {prefix}; nothing was changed."
            f" If you mean that, use kvgossip delete --prefix {quote(prefix)}"
        )
    return source
