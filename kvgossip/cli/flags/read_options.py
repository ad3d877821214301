"""The flags that control how ``import``, ``diff`` and ``apply`` read a file."""

import argparse

from kvgossip.cli.flags.arguments import Extend, comma_separated
from kvgossip.formats.parsed import FORMATS, INI_DIALECTS, ReadOptions


def add_read_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--input-format",
        choices=FORMATS,
        metavar="FORMAT",
        help=f"the format of a configuration file: {', '.join(FORMATS)} (default: its extension, or JSON)",
    )
    parser.add_argument(
        "--qualify",
        action="store_true",
        help="name the keys of ConfigMaps and Secrets NAMESPACE/KIND/NAME/KEY, so that resources with the"
        " same name do not conflict",
    )
    parser.add_argument(
        "--last-wins", action="store_true", help="if a file gives one key different values, use the later one"
    )
    parser.add_argument(
        "--profile",
        dest="profiles",
        metavar="NAME",
        type=_profile_names,
        action="extend",
        help="in a Spring file, let the settings of this profile override the defaults; the name default"
        " selects only the defaults (may be repeated)",
    )
    parser.add_argument(
        "--ini-dialect",
        choices=INI_DIALECTS,
        help="remove the quotes and comments of INI values as MySQL or PHP does, or keep them with plain"
        " (default: plain, except in files such as my.cnf and php.ini)",
    )
    parser.add_argument(
        "--from-env",
        metavar="NAME",
        type=comma_separated,
        action=Extend,
        default=(),
        help="if an .env file has this name without a value, take it from the environment; may be repeated",
    )
    parser.add_argument(
        "--allow-large",
        action="store_true",
        help="read a configuration file beyond the default limits, which may take gigabytes of memory",
    )


def _profile_names(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",")]
    if not all(names):
        raise argparse.ArgumentTypeError("a profile needs a name; use default for the settings without one")
    return names


def read_options(arguments: argparse.Namespace) -> ReadOptions:
    return ReadOptions(
        qualify=arguments.qualify,
        last_wins=arguments.last_wins,
        explicit_format=arguments.input_format,
        expects_settings=arguments.input_format is not None,
        profiles=tuple(arguments.profiles or ()),
        ini_dialect=arguments.ini_dialect,
        allows_large=arguments.allow_large,
        inherited_names=tuple(arguments.from_env),
    )
