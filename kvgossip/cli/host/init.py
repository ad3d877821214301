"""``kvgossip init``: prepare a data directory for the first node of a secure cluster.

It writes what ``serve`` then finds there: the secret, the CA and an administrator
(``runtime/security_directory.py``). After an interruption, running it again starts over.
"""

import argparse
import os
import sys
from pathlib import Path
from shlex import quote

from kvgossip.cli.flags.arguments import Commands
from kvgossip.terminal.exit_code import CommandError, ExitCode, usage_error
lazy from kvgossip.cli.flags.data_directory import SECURED_LISTEN, default_data_dir, is_secured, make_private
lazy from kvgossip.cli.host.stored_node import inspect_directory, read_settings, save_settings
lazy from kvgossip.cli.local_node import find_local_node
lazy from kvgossip.client.nodes.credentials_file import CREDENTIALS_VARIABLE, CredentialsFile
lazy from kvgossip.errors import KvGossipError
lazy from kvgossip.runtime.secret_file import create_secret
lazy from kvgossip.runtime.security_directory import write_shared_files
lazy from kvgossip.runtime.settings import DEFAULT_CLUSTER
lazy from kvgossip.security.auth import accounts_file
lazy from kvgossip.security.auth.password_hash import make_token, token_hash
lazy from kvgossip.security.tls import certificate_authority as certificates
lazy from kvgossip.store.directory import files
lazy from kvgossip.store.directory.checks import check_directory
lazy from kvgossip.store.directory.files import ADMIN_CREDENTIALS, APPLICANT, JOINED, SETTINGS
lazy from kvgossip.terminal.output import escape

ADMINISTRATOR = "admin"
_SAVED = ("cluster", "listen", "profile")


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "init",
        help="set up the first node of a secure cluster",
        description="Creates a cluster secret, a certificate authority and an administrator in a data"
        " directory, and prints the line that makes other commands use that account. `kvgossip serve` then"
        " serves other hosts with TLS and accounts, and `kvgossip invite` adds nodes. Running it again"
        " changes nothing.",
        epilog="example: kvgossip init --profile wan",
    )
    add = parser.add_argument
    add("--data-dir", metavar="DIR", type=Path, help="the node's data directory (default: as for serve)")
    add("--node", metavar="NAME", help="the node's name, if you give one to serve (default: none)")
    add("--cluster", metavar="NAME", help="the name of the cluster (default: kvgossip)")
    add(
        "--profile",
        choices=("lan", "wan"),
        help="preset of intervals and timeouts, for nodes at one site or at distant sites (default: lan)",
    )
    add("--listen", metavar="HOST:PORT", help="this node's address for clients (default: :7700)")


def run(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.runtime.settings import Settings, SettingsError

    given = {key: value for key in _SAVED if (value := getattr(arguments, key)) is not None}
    try:
        Settings(arguments.node or "unnamed", arguments.cluster, given.get("listen", SECURED_LISTEN))
    except SettingsError as error:
        raise usage_error(str(error)) from None
    path = arguments.data_dir or default_data_dir(arguments.node)
    directory = os.path.abspath(path)
    if is_secured(path):
        _check_unchanged(path, given)
        lines = [f"{directory} is already set up, so nothing was changed."]
    else:
        try:
            _set_up(path, given)
        except KvGossipError as error:
            raise CommandError(str(error)) from None
        except OSError as error:
            raise CommandError(f"{path} cannot be written: {error.strerror}; then run this again") from None
        lines = [f"Created a secret, a certificate authority and the account {ADMINISTRATOR} in {directory}."]
    location = f" --data-dir {quote(str(path))}" if arguments.data_dir or arguments.node else ""
    name = f" --node {quote(arguments.node)}" if arguments.node else ""
    lines.append(f"Start the node with `kvgossip serve{location}{name}`,")
    lines[-1] += f" and add hosts with `kvgossip invite{location}`."
    credentials = os.path.abspath(path / ADMIN_CREDENTIALS)
    has_credentials = os.path.exists(credentials)
    if has_credentials:
        lines.append("This line makes commands run as the administrator:")
    print(*map(escape, lines), sep="\n", file=sys.stderr, flush=True)
    if has_credentials:
        print(f"export {CREDENTIALS_VARIABLE}={quote(credentials)}")
    return ExitCode.OK


def _stored_settings(path: Path) -> dict[str, object]:
    return read_settings(path / SETTINGS) | read_settings(path / JOINED)


def _check_unchanged(path: Path, given: dict[str, str]) -> None:
    """Raise ``CommandError`` if a setting differs from that of the first run, which would not take effect."""
    stored = {"cluster": DEFAULT_CLUSTER, "listen": SECURED_LISTEN, "profile": "lan"} | _stored_settings(path)
    for key, value in given.items():
        if stored[key] != value:
            remedy = "use `kvgossip rename`" if key == "cluster" else f"give --{key} to `kvgossip serve`"
            remedy += ", and --url to the other commands" if key == "listen" else ""
            raise usage_error(
                f"{path} is already set up with --{key} {stored[key]}: to change that, {remedy}"
            )


def _check_can_found(path: Path, cluster: str | None) -> None:
    """Raise ``CommandError`` or ``StoreError`` unless ``path`` is new, or holds a stopped, solitary node."""
    check_directory(path)
    node = inspect_directory(path)
    is_joining = "seeds" in _stored_settings(path) or os.path.exists(path / APPLICANT)
    if node.has_members or node.has_replicated_accounts or is_joining:
        raise CommandError(
            f"the node in {path} already belongs to a cluster: secure that one as described in"
            " docs/operations/security.md#securing-a-running-cluster, or use an empty --data-dir"
        )
    if cluster is not None and node.cluster not in (None, cluster):
        raise usage_error(f"{path} has the data of cluster {node.cluster}: correct --cluster or --data-dir")


def _set_up(path: Path, given: dict[str, str]) -> None:
    from kvgossip.security.files import create_private_directory, locked, write_atomically

    _check_can_found(path, given.get("cluster"))
    make_private(path)
    with locked(path / files.SECURITY):
        if os.path.exists(path / files.CA_CERT):  # a concurrent run has finished
            return
        create_secret(path / files.SECRET)
        for file, keys in ((files.JOINED, ("cluster",)), (files.SETTINGS, ("listen", "profile"))):
            if settings := {key: given[key] for key in keys if key in given}:
                save_settings(path / file, "by `kvgossip init`", settings)
        key, token = certificates.make_key(), make_token()
        authority = certificates.CertificateAuthority.create(key, None)  # clients cannot renew their copies
        ca = certificates.certificate_to_pem(authority.certificate).decode()
        url = find_local_node({"listen": given.get("listen", SECURED_LISTEN)}, has_ca_file=True).url
        credentials = CredentialsFile(path / files.ADMIN_CREDENTIALS, ADMINISTRATOR, url, token, ca)
        create_private_directory(path / files.SECURITY)
        write_atomically(credentials.path, credentials.encode())
        lines = (f"{accounts_file.TOKEN} {token_hash(token)}", "write", "operate")
        accounts = accounts_file.with_account(accounts_file.NEW_FILE_HEADER, ADMINISTRATOR, lines)
        shared = {
            files.CA_KEY: certificates.key_to_pem(key).decode(),
            files.ACCOUNTS: accounts_file.with_replicate_line(accounts),
            files.CA_CERT: ca,
        }
        write_shared_files(path, shared)
