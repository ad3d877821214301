"""``kvgossip invite``: let one more machine join the cluster of the node on this machine.

An invitation is a file in the data directory of the node (``runtime/invitations/store.py``). This
command writes it, and asks the node whether it knows it before anybody else is told: so a line that is
printed works.
"""

import argparse
import time
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING

from kvgossip.cli.cluster.inviter import Inviter, ask_inviter, give_first_secret, say
from kvgossip.cli.flags.arguments import Commands, add_format, add_url, milliseconds, several
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.humanize import counted

if TYPE_CHECKING:
    from kvgossip.runtime.invitations.store import InvitationFolder
    from kvgossip.security.invitation import Issued

LASTS_MS = 3_600_000
LASTS_MS_MAX = 7 * 86_400_000
NUMERIC_MAX = 3
"""How many numeric addresses an invitation names besides the one that the node advertises."""
_ALL = "all"


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "invite",
        help="invite another host to join the cluster",
        description="Prints a command to run on the new host. The command contains a single-use invitation,"
        " which the new node exchanges for the cluster secret. Run this on the host of an existing node, as"
        " a user who can access its data directory. If that node is alone and has no secret yet, the first"
        " invitation creates one and restarts the node.",
        epilog="example: kvgossip invite --for 10m",
    )
    add = parser.add_argument
    add(
        "--for",
        dest="lasts_ms",
        metavar="DURATION",
        type=milliseconds,
        default=LASTS_MS,
        help="how long the invitation is valid, such as 10m, at most 7d (default: 1h)",
    )
    add(
        "--at",
        metavar="HOST:PORT,...",
        type=several,
        default=(),
        help="where the new host can reach this node, if not at its advertised address (for example, in a"
        " container)",
    )
    add("--list", action="store_true", help="list the invitations and their states")
    add(
        "--take-back",
        metavar="ID|all",
        help="revoke one invitation, or all open ones; the exit code is 6 if it was already used",
    )
    add(
        "--data-dir",
        metavar="DIR",
        type=Path,
        help="the node's data directory, if it is mounted at a different path here",
    )
    add_format(parser, "with --list, the output format (default: table)")
    add_url(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.errors import LocalError
    from kvgossip.runtime.invitations.store import InvitationFolder

    if not 0 < arguments.lasts_ms <= LASTS_MS_MAX:
        raise CommandError("--for must be greater than 0 and at most 7d", ExitCode.USAGE)
    if arguments.format is not None and not arguments.list:
        arguments.parser.error("-o requires --list")
    try:
        if arguments.list or arguments.take_back:
            folder = InvitationFolder(_data_dir_of(arguments))
            return (
                _list(folder, arguments.format or "table")
                if arguments.list
                else _take_back(folder, arguments.take_back)
            )
        _invite(arguments)
    except OSError as error:
        raise CommandError(
            f"cannot use the node's data directory: {error.strerror}; run this as the user that runs the"
            " node, or as root"
        ) from None
    except LocalError as error:
        raise CommandError(str(error)) from None
    return ExitCode.OK


def _invite(arguments: argparse.Namespace) -> None:
    from kvgossip.runtime.invitations.store import InvitationFolder
    from kvgossip.security.invitation import Invitation

    inviter = ask_inviter(arguments)
    if "secret" not in inviter.protected_by:
        inviter = give_first_secret(arguments, inviter)
    folder = InvitationFolder(inviter.data_dir)
    issued = folder.make(time.time(), arguments.lasts_ms / 1_000)
    try:
        _check_known(inviter, issued)
    except BaseException:
        folder.take_back(issued.id)
        raise
    invitation = Invitation(issued.id, issued.key, _addresses(arguments.at, inviter))
    say(f"Run this on the new host within {_span(arguments.lasts_ms)}. It can be used only once:")
    print(f"kvgossip serve --data-dir data --invitation {quote(invitation.text)}", flush=True)
    _add_notes(inviter, invitation.addresses)


def _data_dir_of(arguments: argparse.Namespace) -> Path:
    return arguments.data_dir or ask_inviter(arguments).data_dir


def _check_known(inviter: Inviter, issued: "Issued") -> None:
    """Raise ``CommandError`` if the node does not find the invitation: then it would work for nobody."""
    from kvgossip.runtime.addresses.endpoint import Endpoint
    from kvgossip.runtime.invitations.client import reach
    from kvgossip.security.invitation import Invitation, InvitationError
    from kvgossip.security.tls.certificate import new_client_context

    if "tls-ca" in inviter.protected_by:
        return  # it would want a certificate of this command
    host, port = Endpoint.parse(inviter.peer_listen)
    here = {"::": "::1", "0.0.0.0": "127.0.0.1"}.get(host, host)
    places = dict.fromkeys((Endpoint(here, port).address, Endpoint("127.0.0.1", port).address))
    try:
        reach(Invitation(issued.id, issued.key, tuple(places)), new_client_context(), is_new=True).close()
    except InvitationError as error:
        raise CommandError(
            f"{inviter.name} cannot find the invitation in {inviter.data_dir}: run this on the node's host,"
            f" or in its container ({error})"
        ) from None


def _addresses(given: tuple[str, ...], inviter: Inviter) -> tuple[str, ...]:
    """Where the other machine may reach the node: what it advertises, and numeric ones for want of names."""
    from kvgossip.runtime.addresses.endpoint import Endpoint
    from kvgossip.runtime.addresses.interfaces import own_addresses

    if given:
        return tuple(Endpoint.parse_seed(text).address for text in given)
    advertised, listening = Endpoint.parse(inviter.peer), Endpoint.parse(inviter.peer_listen)
    found = [advertised.address]
    if listening.is_wildcard and listening.port == advertised.port:
        ways_out = _ways_out()
        own = [
            address for _, address in own_addresses() if not (address.is_loopback or address.is_link_local)
        ]
        own.sort(key=lambda address: (str(address) not in ways_out, address.version))
        found += [Endpoint(str(address), advertised.port).address for address in own]
    return tuple(dict.fromkeys(found))[: NUMERIC_MAX + 1]


def _ways_out() -> set[str]:
    """The addresses of this machine on its ways to other networks. Nothing is sent.

    Those of bridges for containers are none, and lead nowhere from another machine.
    """
    from contextlib import suppress

    from kvgossip.runtime.addresses.address_discovery import address_towards

    found = set()
    for elsewhere in ("192.0.2.1", "2001:db8::1"):  # reserved for documentation, RFC 5737 and 3849
        with suppress(OSError):
            found.add(address_towards(elsewhere, 9))
    return found


def _add_notes(inviter: Inviter, addresses: tuple[str, ...]) -> None:
    """Say what the line alone does not bring to the other machine."""
    from kvgossip.runtime.addresses.endpoint import Endpoint

    if all(Endpoint.parse(address).is_loopback for address in addresses):
        say(
            f"{inviter.name} is reachable only from this host, because its --peer-listen is a loopback"
            " address."
        )
    if "tls-ca" in inviter.protected_by:
        say("The new host needs a certificate from the same CA: add --tls-cert and --tls-ca.")
    if "accounts" in inviter.protected_by:
        say(
            f"{inviter.name} uses accounts: add --accounts with the same file, or the new node will give"
            " every client full access."
        )


def _list(folder: "InvitationFolder", output: str) -> ExitCode:
    from kvgossip.cli.terminal.output import print_json, print_rows
    from kvgossip.security.invitation import State, shown_time

    now_s, rows = time.time(), []
    if output == "json":
        print_json([_document(issued, now_s) for issued in folder.all()])
        return ExitCode.OK
    for issued in folder.all():
        state = issued.state(now_s)
        ends = shown_time(issued.ends_s)
        about = {State.OPEN: f"until {ends}", State.ENDED: ends}.get(state, "")
        if issued.use is not None and issued.use.at_s:
            about = f"{shown_time(issued.use.at_s)} by {issued.use.node} from {issued.use.host}"
        rows.append((issued.id, state.value, about))
    if rows:
        print_rows(output, ("ID", "STATE", "WHEN"), rows)
    else:
        say("there are no invitations")
    return ExitCode.OK


def _document(issued: "Issued", now_s: float) -> dict[str, object]:
    """An invitation as JSON, without its key."""
    state, use = issued.state(now_s).value, issued.use
    document: dict[str, object] = {"id": issued.id, "state": state, "expires_ms": int(issued.ends_s * 1_000)}
    if use is not None and use.at_s:
        document |= {"used_ms": int(use.at_s * 1_000), "node": use.node, "host": use.host}
    return document


def _take_back(folder: "InvitationFolder", id_: str) -> ExitCode:
    from kvgossip.security.invitation import State

    now_s = time.time()
    wanted = [id_]
    if id_ == _ALL:
        wanted = [issued.id for issued in folder.all() if issued.state(now_s) is State.OPEN]
        if not wanted:
            say("no invitation is open")
    for one in wanted:
        found = folder.take_back(one)
        if found is None:
            raise CommandError(
                f"there is no invitation {one}: --list shows all invitations", ExitCode.NOT_FOUND
            )
        if found.state(now_s) is not State.TAKEN_BACK:
            raise CommandError(f"invitation {one} {found.told(now_s)}", ExitCode.CONFLICT)
        print(f"revoked {one}")
    return ExitCode.OK


def _span(lasts_ms: int) -> str:
    """A duration in words: an hour, 10 minutes."""
    if lasts_ms == LASTS_MS:
        return "an hour"
    for unit_ms, unit in ((86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute")):
        if lasts_ms % unit_ms == 0:
            return counted(lasts_ms // unit_ms, unit)
    return f"{lasts_ms / 1_000:g} seconds"
