"""Validates the key and prefix arguments of ``history`` and ``revert``."""

import argparse

from kvgossip.cli.flags.key_selection import chosen_key_or_prefix


def selected_keys(arguments: argparse.Namespace) -> tuple[str | None, str | None]:
    """Return the key and the prefix, at most one of which is set. Exits on a usage error."""
    if arguments.is_prefix and arguments.prefix is None and arguments.key is None:
        arguments.parser.error("--prefix needs a value, as in --prefix config/; --prefix '' selects all keys")
    return chosen_key_or_prefix(arguments)
