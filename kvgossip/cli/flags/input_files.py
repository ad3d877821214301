"""The rule for a key, token or secret that a flag, variable or file key holds in place of a file's name.

It applies to every flag with the metavar ``FILE`` unless ``_OUTPUTS`` lists it, so a new flag is safe by
default. The parsers replace the value by ``HIDDEN``, and ``check_input_files`` then reports it.
"""

import argparse
from collections.abc import Mapping

from kvgossip.inline_secrets import HIDDEN, explain_inline_secret
from kvgossip.terminal.exit_code import CommandError
lazy from kvgossip.terminal.output import print_note

_OUTPUTS = ("keep", "out", "plot_file", "save_credentials", "state_file", "to", "trace")
"""Files that the command creates under any name."""
_READ_BY_CLIENT = ("ca_file", "credentials_file", "token_file")
"""The endings of the settings that the client reports itself, if it ever needs their files."""
_OPTIONAL = ("invitation_file",)
"""Files that the command may not need. A node that is already a member ignores its invitation."""


def is_input_file(action: argparse.Action) -> bool:
    return bool(action.option_strings) and action.metavar == "FILE" and action.dest not in _OUTPUTS


def check_input_files(arguments: argparse.Namespace, sources: Mapping[str, str]) -> None:
    """Warn of each hidden value, or raise ``CommandError``. ``sources`` has each setting's source by dest."""
    for action in filter(is_input_file, arguments.parser._actions):
        if str(getattr(arguments, action.dest, None)) != HIDDEN:
            continue
        flag, source = max(action.option_strings, key=len), sources.get(action.dest, "flag")
        message = explain_inline_secret(flag if source.startswith("flag") else f"{flag} (from {source})")
        if arguments.print_config or action.dest in _OPTIONAL:
            print_note(message)
        elif not action.dest.endswith(_READ_BY_CLIENT):
            # The exit code is that of a missing file, on which a service manager's restart policy may rely.
            raise CommandError(message)
