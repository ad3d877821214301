"""Combines the resolved settings of a command into the nodes that it contacts, and its credentials.

Each value of a credentials file has the precedence of the source that names the file, and yields to a
separate setting from the same source. So ``--credentials-file`` overrides ``KVGOSSIP_URL``, but not
``--url``.
"""

import argparse
import os
from collections.abc import Mapping

from kvgossip.cli.flags.configuration import clean_environment, settings_of_node
from kvgossip.cli.flags.nodes import FLAGS, SINGLE_NODE_COMMANDS, Nodes
from kvgossip.cli.flags.setting import ResolvedSetting, Setting
from kvgossip.cli.terminal.exit_code import CommandError, usage_error
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE, ClientCredentials, is_this_host
from kvgossip.client.nodes.credentials_file import CREDENTIALS_VARIABLE, CredentialsFile
from kvgossip.client.nodes.node_url import parse_urls

LOCAL_NODE_SETTINGS = ("listen", "tls_cert")
_CHANGES_ONE_NODE = ("compact", "declare-complete", "join", "leave")


def connection_settings(
    arguments: argparse.Namespace, url: str, settings: Mapping[Setting, ResolvedSetting]
) -> Nodes:
    """Return the nodes at ``url``, or at a URL that overrides it.

    Raises ``CommandError`` or ``SettingError``.
    """
    resolved = {setting.key: result for setting, result in settings.items()}
    resolved.setdefault("url", ResolvedSetting(url, "flag"))
    ca_file, token_file, certificate, file = arguments.ca_file, arguments.token_file, None, None
    token = clean_environment(os.environ).get(TOKEN_VARIABLE, "")
    if token and not resolved["token_file"].source.startswith("flag"):
        token_file, resolved["token_file"] = None, ResolvedSetting(None, "environment")
    if arguments.credentials_file is not None:
        file, rank = CredentialsFile.read(arguments.credentials_file), resolved["credentials_file"].rank
        if resolved["url"].rank > rank:
            url = file.url
            _check_node_is_named(arguments.path[0], url)
        if resolved["token_file"].rank <= rank:
            file = file._replace(token="")
        if resolved["ca_file"].rank <= rank:
            file = file._replace(ca="")
        else:
            ca_file = None
    elif resolved["url"].source == "default":
        from kvgossip.cli.local_node import find_local_node

        local_settings = settings_of_node(arguments, os.environ, LOCAL_NODE_SETTINGS)
        url, certificate = find_local_node(local_settings, has_ca_file=ca_file is not None)
        if certificate is not None and not resolved["ca_file"].source.startswith("flag"):
            ca_file = None  # pin the node's own certificate instead
    credentials = ClientCredentials(
        FLAGS,
        ca_file=ca_file,
        pinned_certificate=certificate,
        token=token,
        token_file=token_file,
        file=file,
        allow_plaintext=arguments.allow_plaintext,
    )
    return Nodes(
        url,
        arguments.timeout,
        first_only=arguments.path[0] in SINGLE_NODE_COMMANDS,
        credentials=credentials,
        is_default=resolved["url"].source == "default",
        read_replicas=getattr(arguments, "read_replicas", None),
        write_replicas=getattr(arguments, "write_replicas", None),
    )


def credentials_hint(arguments: argparse.Namespace, failure: CommandError) -> str:
    """Return a suffix for the error of a command that was not told that the local node is secured."""
    nodes = getattr(arguments, "url", None)
    if not (isinstance(nodes, Nodes) and nodes.is_default and "this port requires TLS" in str(failure)):
        return ""
    if arguments.path == ("invite",):
        return "; after `kvgossip init`, run this in the node's working directory instead, or add --data-dir"
    return f"; after `kvgossip init`, set {CREDENTIALS_VARIABLE} instead (docs/operations/security.md)"


def _check_node_is_named(command: str, urls: str) -> None:
    """Raise ``CommandError`` if ``command`` would change whichever node a credentials file lists first."""
    if command in _CHANGES_ONE_NODE and not is_this_host(first := parse_urls(urls, "https")[0]):
        raise usage_error(
            f"{command} changes one node, so name it with --url, such as https://127.0.0.1:7700 for this"
            f" host's; the credentials file starts with {first.redacted}"
        )
