"""Decides whether ``kvgossip account`` edits an accounts file or the replicated accounts of a cluster.

``--cluster`` and ``--accounts`` say so directly. Otherwise, a credentials file selects its cluster, unless an
accounts file is named with at least the same precedence. With neither, the command edits ``./accounts``, but
not where ``init`` has run, because the nodes that it sets up never read that file.
"""

import argparse
import os
from glob import glob

from kvgossip.cli.flags.configuration import configure, settings_of_node
from kvgossip.cli.flags.setting import ResolvedSetting, Setting
from kvgossip.client.nodes.credentials_file import CREDENTIALS_VARIABLE
from kvgossip.store.directory.files import ACCOUNTS, DEFAULT_PARENT, SECRET
from kvgossip.terminal.exit_code import usage_error

_CLUSTER_SETTINGS = ("url", "timeout", "token_file", "ca_file", "credentials_file", "allow_plaintext")


def configure_account(arguments: argparse.Namespace) -> dict[Setting, ResolvedSetting]:
    """Like ``configure``, but set ``is_cluster_wide``, and keep only the settings of that target.

    Raises ``CommandError`` for a flag of the other target, or if no node would read the file.
    """
    flags = set(vars(arguments))
    if getattr(arguments, "save_credentials", None) is not None:
        arguments.is_cluster_wide = arguments.make_token = True
    is_cluster_wide = getattr(arguments, "is_cluster_wide", False)
    if is_cluster_wide or "accounts" in flags:  # the other target's variables need not even be valid
        unused = _unused_settings(flags, is_cluster_wide=is_cluster_wide)
        arguments.settings = tuple(setting for setting in arguments.settings if setting.key not in unused)
        return configure(arguments, os.environ)
    settings = configure(arguments, os.environ)
    resolved = {setting.key: result for setting, result in settings.items()}
    file, credentials = resolved["accounts"], resolved.get("credentials_file")
    arguments.is_cluster_wide = credentials is not None and credentials.rank < file.rank
    unused = _unused_settings(flags, is_cluster_wide=arguments.is_cluster_wide)
    if file.source == "default" and not (arguments.is_cluster_wide or arguments.print_config):
        _check_default_file_has_a_use(arguments)
    for key in unused:
        vars(arguments).pop(key, None)
    return {setting: result for setting, result in settings.items() if setting.key not in unused}


def _unused_settings(flags: set[str], *, is_cluster_wide: bool) -> tuple[str, ...]:
    """Return the settings of the other target. Raises ``CommandError`` if one of them is among ``flags``."""
    if is_cluster_wide and "accounts" in flags:
        raise usage_error("use either --cluster or --accounts, not both")
    if not is_cluster_wide and flags.intersection(_CLUSTER_SETTINGS):
        raise usage_error("without --cluster, this command edits a file and contacts no node: add --cluster")
    return ("accounts",) if is_cluster_wide else _CLUSTER_SETTINGS


def _is_from_init(accounts: str) -> bool:
    return os.path.lexists(accounts.removesuffix(str(ACCOUNTS)) + SECRET)


def _check_default_file_has_a_use(arguments: argparse.Namespace) -> None:
    named = settings_of_node(arguments, os.environ, ("accounts",)).values()  # through its data directory
    nearby = (glob(f"{parent}{ACCOUNTS}") for parent in ("", "*/", f"{DEFAULT_PARENT}/*/"))
    found = [*named, *(file for files in nearby for file in sorted(files) if _is_from_init(file))]
    remedy = "To use an accounts file, name it with --accounts"
    if found:
        raise usage_error(
            f"after `kvgossip init`, the node reads {found[0]} instead of ./accounts, and replicates its"
            f" accounts: set {CREDENTIALS_VARIABLE} as `init` says, or add --cluster. {remedy}"
        )
    if os.environ.get(CREDENTIALS_VARIABLE):  # only ``replicate`` gets here, which contacts no node
        raise usage_error(f"the cluster of {CREDENTIALS_VARIABLE} already replicates its accounts. {remedy}")
