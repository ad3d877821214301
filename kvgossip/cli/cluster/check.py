"""``kvgossip check``: do all members hold the same data? Exit code 0 if so, 5 if not."""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from kvgossip.cli.cluster import member_format as cells
from kvgossip.cli.cluster.retirement import lasting
from kvgossip.cli.cluster.status_format import unreached_seeds_warning, why_alone
from kvgossip.cli.flags.arguments import Commands, add_output, add_url, positive_count, timeout_s
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.humanize import counted, duration
from kvgossip.errors import LEADS_HERE, REFUSED_BY

if TYPE_CHECKING:
    from kvgossip.cli.client.client import Client

ASK_AGAIN_S = 0.2
RECENT_MS = 120_000
"""A member that has been silent for less may be restarting, or be hidden by a cached DNS record."""
_MAY_PASS = (ExitCode.UNREACHABLE, ExitCode.UNHEALTHY)
"""Errors after which ``--wait`` asks again."""
_PRESENT = ("alive", "suspect")
_MAY_LIVE = (REFUSED_BY, LEADS_HERE)
"""How the trouble with a member begins that may be healthy, whatever this node thinks of it."""


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "check",
        help="check whether all nodes hold the same data",
        description="Compares the Merkle root (ROOT), a digest of all data, of every node. The exit code is"
        " 5 if the roots differ or a node does not respond. Roots differ briefly while clients are writing."
        " ENTRIES counts keys, elements, history records and tombstones.",
        epilog="example: kvgossip check --members 3 --wait 30",
    )
    parser.add_argument(
        "--members",
        dest="member_count",
        metavar="N",
        type=positive_count,
        help="also require exactly N members, including this node and excluding those that have left. Use it"
        " in scripts: a node that has not joined yet is not compared (default: any number)",
    )
    parser.add_argument(
        "--wait",
        metavar="DURATION",
        type=timeout_s,
        default=0.0,
        help="retry for up to this long until the nodes have converged, even while this node is starting,"
        " and report how long that took (default: check once)",
    )
    add_output(parser, "table")
    add_url(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.cli.client.client import Client
    from kvgossip.cli.terminal.output import escape, note, print_json, print_rows

    started_s = time.monotonic()
    try:
        checked = _ask(Client(arguments.url), arguments.wait, arguments.member_count)
    except CommandError as error:
        if not arguments.wait or error.code not in _MAY_PASS:
            raise
        raise CommandError(
            f"{error}; gave up after {time.monotonic() - started_s:.1f} s", error.code
        ) from None
    waited_s = time.monotonic() - started_s
    members = checked["members"]
    code = ExitCode.OK if checked["converged"] else ExitCode.UNHEALTHY
    if warning := unreached_seeds_warning(checked):
        note(warning)
    if arguments.output == "json":
        print_json({**checked, "waited_ms": round(waited_s * 1_000)} if arguments.wait else checked)
        return code
    rows = [_plain_row(member) if arguments.output == "plain" else _table_row(member) for member in members]
    print_rows(arguments.output, ("NODE", "STATE", "HEALTH", "ENTRIES", "ROOT"), rows)
    if arguments.wait:
        print(f"waited {waited_s:.1f} s", file=sys.stdout if arguments.output == "table" else sys.stderr)
    if arguments.output == "table":
        alone_because, refused_because = why_alone(checked), checked["refused_because"]
        if len(members) == 1 and not checked["seeds"]:
            advice = "to form a cluster, run `kvgossip invite`, or start it with --seeds"
            sys.stdout.flush()
            print(f"this node is alone; {advice}", file=sys.stderr)
        for line in lasting(checked["retirement"]):
            print(escape(line))
        print(escape(alone_because) if alone_because else verdict(members, arguments.member_count))
        for member in members:
            trouble = member["link_trouble"]
            if refused_because is not None and trouble.startswith(REFUSED_BY):
                continue  # it is said already, for all of them
            if trouble.startswith(_MAY_LIVE) or (trouble and member["state"] in _PRESENT):
                print(f"this node has no link to {escape(member['name'])}: {escape(trouble)}")
        for name, count in Counter(m["name"] for m in members if m["state"] in _PRESENT).items():
            if count > 1:
                print(f"{count} members are named {escape(name)}: give each a unique name with --node")
    return code


def _plain_row(member: dict[str, Any]) -> tuple[str, ...]:
    root = member["root"] or "no answer"
    return member["name"], member["state"], cells.health(member), str(member["entries"]), root


def _table_row(member: dict[str, Any]) -> tuple[str, ...]:
    """Health and entries of a member that did not respond are unknown: what was last heard may be stale."""
    name, state, health = member["name"], member["state"], cells.short_health(member)
    if member["root"] is None:
        return name, state, health if member.get("replaced_by") else "–", "–", "no response"
    return name, state, health, str(member["entries"]), member["root"]


def _ask(client: "Client", wait_s: float, member_count: int | None) -> dict[str, Any]:
    """The first answer of a cluster that has converged, or the last one within ``wait_s``.

    A cluster whose size differs from ``member_count`` has not converged, whatever the node says.
    """
    deadline_s = time.monotonic() + wait_s
    while True:
        is_last = time.monotonic() >= deadline_s
        try:
            checked = client.expect("GET", "/v1/cluster/check")
        except CommandError as error:
            if is_last or error.code not in _MAY_PASS:
                raise
        else:
            if member_count not in (None, len(checked["members"])):
                checked = {**checked, "converged": False}
            if is_last or checked["converged"]:
                return checked
        time.sleep(ASK_AGAIN_S)


def verdict(members: Sequence[Mapping[str, Any]], member_count: int | None) -> str:
    """What the answers mean, and what an operator can do."""
    roots = {member["root"] for member in members} - {None}
    silent = [member for member in members if member["root"] is None]
    if member_count is not None and member_count != len(members):
        return "; ".join((_about_size(len(members), member_count), *_about(silent)))
    if len(roots) == 1 and not silent:
        if len(members) == 1:
            return "converged: this node is the only member"
        return f"converged: all {len(members)} nodes hold the same data"
    if len(members) - len(silent) == 1:
        found = "only one node responded"
    elif len(roots) == 1:
        found = f"the {len(members) - len(silent)} nodes that responded hold the same data"
    else:
        found = f"{len(roots)} different roots; if clients are writing, check again"
    return "; ".join((f"not converged: {found}", *_about(silent)))


def _about_size(known: int, expected: int) -> str:
    found = f"not converged: this node knows {counted(known, 'member')}, but --members is {expected}"
    if known < expected:
        return f"{found}; wait for the others to join, or run `kvgossip status` on a node that is not listed"
    return found


def _about(silent: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """What to do about members that gave no answer."""
    from shlex import quote

    from kvgossip.cli.terminal.output import escape

    down: set[str] = set()
    recent: set[str] = set()
    others: set[str] = set()
    for member in silent:
        if member["link_trouble"].startswith(_MAY_LIVE):
            continue
        name = escape(member["name"])
        if member["state"] != "down":
            others.add(name)
        elif member.get("silent_ms", RECENT_MS) < RECENT_MS:  # 0.3.0 does not report it
            recent.add(name)
        else:
            down.add(name)
    if len(down) == 1:
        (name,) = down
        yield f"{name} is down: restart it or, if it will never return, run `kvgossip forget {quote(name)}`"
    elif down:
        yield (
            f"{', '.join(sorted(down))} are down: restart them, or run `kvgossip forget NAME` for each that"
            " will never return"
        )
    if recent:
        names, verb = ", ".join(sorted(recent)), "has" if len(recent) == 1 else "have"
        remedy = "retry, or allow more time with --wait"
        yield f"{names} {verb} been down for less than {duration(RECENT_MS)}: {remedy}"
    if others:
        yield f"{', '.join(sorted(others))} did not respond in time: retry, and see `kvgossip members`"
