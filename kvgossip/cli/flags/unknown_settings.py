"""Rejects environment variables and file keys that name no setting, and suggests the intended one.

An unknown name, such as ``KVGOSSIP_PEER_LISTN``, is probably a typo that would otherwise go unnoticed. The
settings of other commands are allowed, since all commands share one environment and file. Listing those means
building every command's parser, which is slow, so it is done only if a file or variable may contain one.
"""

import argparse
from collections.abc import Collection, Mapping
from pathlib import Path

from kvgossip.cli.flags.command_settings import all_settings
from kvgossip.cli.flags.setting import (
    CHANGED_VARIABLE,
    CONFIG_VARIABLE,
    PREFIX,
    TomlPath,
)
from kvgossip.cli.terminal.exit_code import usage_error
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE


def check_file_keys(arguments: argparse.Namespace, file: Path, paths: Collection[TomlPath]) -> None:
    """Raise ``CommandError`` for a key of ``file`` that no command knows."""
    known = {spelling.path for setting in all_settings(arguments) for spelling in setting.spellings()}
    for path in paths:
        if path not in known:
            names = {".".join(other) for other in known}
            raise usage_error(
                f"in {file}, {'.'.join(path)} is not a setting{_suggest('.'.join(path), names)}"
            )


def check_variable_names(arguments: argparse.Namespace, environment: Mapping[str, str]) -> None:
    """Raise ``CommandError`` for a ``KVGOSSIP_`` variable that no command knows."""
    reserved = (CONFIG_VARIABLE, TOKEN_VARIABLE, CHANGED_VARIABLE)
    command_variables = {
        spelling.variable for setting in arguments.settings for spelling in setting.spellings()
    }
    other_variables = sorted(
        name
        for name in environment
        if name.startswith(PREFIX) and name not in reserved and name not in command_variables
    )
    if not other_variables:
        return
    known = {spelling.variable for setting in all_settings(arguments) for spelling in setting.spellings()}
    for name in other_variables:
        if name not in known and not _is_service_link(name):
            raise usage_error(f"{name} is not a setting{_suggest(name, {*known, *reserved})}")


def _is_service_link(name: str) -> bool:
    """True for a variable that Kubernetes sets in every pod for a service whose name begins with kvgossip."""
    import re

    return bool(re.search(r"_SERVICE_HOST$|_SERVICE_PORT(_\w+)?$|_PORT(_\d+_(TCP|UDP|SCTP)(_\w+)?)?$", name))


def _suggest(name: str, known: set[str]) -> str:
    """Return a suffix for an error message that names the most similar known setting."""
    from difflib import get_close_matches

    # Compare without the prefix that all variables share, because it would inflate the similarity.
    by_name = {other.removeprefix(PREFIX): other for other in sorted(known)}
    # Failing that, ignore the tables, in case a valid key was put in the wrong one.
    outermost_last = sorted(known, key=lambda other: (other.count("."), other), reverse=True)
    by_key = {other.rpartition(".")[2]: other for other in outermost_last}
    for word, candidates in ((name.removeprefix(PREFIX), by_name), (name.rpartition(".")[2], by_key)):
        if matches := get_close_matches(word, candidates, n=1):
            return f": did you mean {candidates[matches[0]]}?"
    return ": see docs/reference/settings.md for all settings"
