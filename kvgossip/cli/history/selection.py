"""The key or the prefix that ``history`` and ``revert`` work on."""

import argparse

from kvgossip.cli.flags.key_selection import chosen_key_or_prefix


def selected_keys(arguments: argparse.Namespace) -> tuple[str | None, str | None]:
    """The key and the prefix, of which at most one is given. Ends the command after a usage error."""
    if arguments.is_prefix and arguments.prefix is None and arguments.key is None:
        arguments.parser.error("--prefix needs a value, as in --prefix config/; --prefix '' selects all keys")
    return chosen_key_or_prefix(arguments)
