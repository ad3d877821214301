"""``kvgossip mirror``: continuously copy the keys under a prefix to another cluster, one way."""

import argparse
import json
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from kvgossip.cli.flags.arguments import Commands, add_allow_plaintext, add_format, timeout_s
from kvgossip.cli.flags.key_selection import add_partial_prefix, check_prefix
from kvgossip.terminal.exit_code import CommandError, ExitCode, usage_error
from kvgossip.terminal.progress import PROGRESS, reporting_progress
lazy from kvgossip.formats.text import pluralize
lazy from kvgossip.model.ids import Key
lazy from kvgossip.terminal.output import print_note
lazy from kvgossip.tools.data.reconcile import Action
lazy from kvgossip.tools.mirror.acceptance import Override
lazy from kvgossip.tools.mirror.cluster import Cluster
lazy from kvgossip.tools.mirror.source_record import RecordFile, default_path
lazy from kvgossip.tools.mirror.status import Status, reporting
lazy from kvgossip.tools.mirror.supervisor import Supervisor
lazy from kvgossip.tools.remote.batches import display_name, key_fields


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "mirror",
        help="continuously copy the keys under a prefix to another cluster",
        description="Copies the keys, counters, sets and maps under each prefix with their TTLs, and then"
        " follows their changes and deletes until it is stopped. Writes to these prefixes at the destination"
        " are undone. It needs read permission at the source, and write permission at the destination.",
        epilog="example: kvgossip mirror --from http://hq:7700 --to http://n1:7700 --prefix app/",
    )
    parser.add_argument(
        "--prefix", action="append", required=True, help="mirror the keys with this prefix; may be repeated"
    )
    add_partial_prefix(parser)
    parser.add_argument("--once", action="store_true", help="exit after the first full comparison")
    parser.add_argument("--dry-run", action="store_true", help="list what would change, and change nothing")
    parser.add_argument(
        "--accept-source",
        action="store_true",
        help="with --once, trust the source as it is now, even if it is another cluster than before or has"
        " lost writes, and overwrite or delete the keys that differ; also reverses a mirror's direction",
    )
    parser.add_argument(
        "--state-file",
        metavar="FILE",
        type=Path,
        help="where to remember the source cluster's identity (default: a file in ~/.local/state/kvgossip)",
    )
    parser.add_argument(
        "--report-every",
        metavar="DURATION",
        type=timeout_s,
        default=10.0,
        help="how often to print the state and the lag (default: 10s)",
    )
    parser.add_argument(
        "--timeout",
        metavar="DURATION",
        type=timeout_s,
        default=10.0,
        help="how long to wait for a response before trying another node (default: 10s)",
    )
    add_allow_plaintext(parser)
    add_format(parser, "json prints each report as a JSON line (default: plain)")
    _add_cluster_flags(parser, "--from", "source")
    _add_cluster_flags(parser, "--to", "destination")


def run(arguments: argparse.Namespace) -> ExitCode:
    if arguments.accept_source and not (arguments.once or arguments.dry_run):
        raise usage_error(
            "--accept-source needs --once, because a restart after the source was wiped would delete the"
            " mirrored keys; run with both, and then with neither"
        )
    prefixes = _disjoint_prefixes(arguments.prefix, is_partial=arguments.partial_prefix)
    source, destination = (
        Cluster(
            f"--{side}",
            getattr(arguments, side),
            arguments.timeout,
            ca_file=getattr(arguments, f"{side}_ca_file"),
            token_file=getattr(arguments, f"{side}_token_file"),
            credentials_file=getattr(arguments, f"{side}_credentials_file"),
            allow_plaintext=arguments.allow_plaintext,
        )
        for side in ("from", "to")
    )
    if source.addresses() & destination.addresses():
        raise usage_error("--from and --to name the same node; give the nodes of two separate clusters")
    record_file = RecordFile(arguments.state_file or default_path(destination.addresses(), prefixes))
    status = Status()
    override = Override.ALL if arguments.accept_source else Override.NONE
    supervisor = Supervisor(source, destination, prefixes, record_file, status, override)
    if arguments.dry_run:
        _print_plan(supervisor.plan(), is_json=arguments.format == "json")
        return ExitCode.OK
    with reporting(status, arguments.report_every, is_json=arguments.format == "json"):
        if arguments.once:
            with reporting_progress(lambda: "the copy may be incomplete; run it again to continue"):
                supervisor.run_once()
        else:
            PROGRESS.summary = ""  # a continuous mirror normally ends with a signal
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(ExitCode.OK))
            supervisor.run_forever()
    return ExitCode.OK


def _print_plan(plan: Iterator[tuple[Key, Action]], *, is_json: bool) -> None:
    """Print each change without its value, and then a summary, even if the plan ends in a refusal."""
    counts: Counter[str] = Counter()
    refusal = None
    try:
        for key, action in plan:
            counts[action] += 1
            if is_json:
                print(json.dumps({"action": action, **key_fields(key)}))
            else:
                print(action, display_name(key), sep="\t")
    except CommandError as error:
        if error.code is not ExitCode.CONFLICT:
            raise
        refusal = error
    added = pluralize(counts["add"], "key")
    print_note(f"would add {added}, change {counts['change']:,} and delete {counts['delete']:,}")
    if refusal is not None:
        raise refusal


def _add_cluster_flags(parser: argparse.ArgumentParser, flag: str, role: str) -> None:
    group = parser.add_argument_group(role)
    group.add_argument(
        flag,
        metavar="URL,...",
        help=f"nodes of the {role} cluster; the next is tried if one fails",
    )
    group.add_argument(
        f"{flag}-credentials-file",
        metavar="FILE",
        type=Path,
        help=f"take the URLs, CA and token of the {role} from this file",
    )
    group.add_argument(
        f"{flag}-token-file",
        metavar="FILE",
        type=Path,
        help=f"authenticate at the {role} with the token in this file",
    )
    group.add_argument(
        f"{flag}-ca-file",
        metavar="FILE",
        type=Path,
        help=f"the CA certificate that verifies the {role} (default: the system's trusted CAs)",
    )


def _disjoint_prefixes(given: str | list[str], *, is_partial: bool) -> list[str]:
    """Sort the prefixes, and drop those within another. Raises ``CommandError`` if one is invalid."""
    prefixes = [given] if isinstance(given, str) else given  # a variable holds a single prefix
    disjoint: list[str] = []
    for prefix in sorted(prefixes or [""]):
        if not prefix:  # from a settings file
            raise usage_error("--prefix is empty, so it would cover every key; give a prefix such as app/")
        check_prefix(prefix, is_partial=is_partial)
        if not prefix.startswith(tuple(disjoint)):
            disjoint.append(prefix)
    return disjoint
