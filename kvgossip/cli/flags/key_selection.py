"""The arguments of commands that take either keys or a prefix.

``--prefix app/`` and ``app/ --prefix`` are equivalent, since etcdctl users write the latter. Prefix mode can
be selected only on the command line: a ``prefix`` that a variable or file sets for ``restore`` must not make
``delete`` remove many keys.
"""

import argparse
import re

from kvgossip.cli.flags.arguments import LastWins, add_mv
from kvgossip.cli.terminal.output import print_note

LOOKUPS_MAX = 3
"""At most this many missing keys are looked up as other data types, to offer a hint."""


def add_keys_or_prefix(parser: argparse.ArgumentParser) -> None:
    """Accept any number of keys, or ``--prefix``. Read the choice with ``chosen_prefix``."""
    parser.add_argument("names", metavar="KEY", nargs="*", help="one or more keys")
    _add_prefix(parser)


def add_key_or_prefix(parser: argparse.ArgumentParser) -> None:
    """Accept at most one key, or ``--prefix``. Read the choice with ``chosen_key_or_prefix``."""
    parser.add_argument("key", metavar="KEY", nargs="?", help="the name of the key")
    _add_prefix(parser)


def add_optional_prefix(parser: argparse.ArgumentParser, text: str) -> None:
    """Accept a prefix with or without ``--prefix``. Call ``merge_prefix_option`` before reading it."""
    parser.add_argument("prefix", metavar="PREFIX", nargs="?", help=text)
    parser.add_argument(
        "--prefix",
        dest="prefix_option",
        metavar="PREFIX",
        nargs="?",
        default=argparse.SUPPRESS,
        help="the same as the argument PREFIX",
    )


def merge_prefix_option(arguments: argparse.Namespace) -> str | None:
    """Store the value of ``--prefix`` in ``arguments.prefix``, and return it, or None if there is none."""
    option: str | None = getattr(arguments, "prefix_option", None)
    if "prefix_option" in arguments and (option is None) == (arguments.prefix is None):
        arguments.parser.error("specify exactly one prefix, as in --prefix app/")
    arguments.prefix = option or arguments.prefix or ""
    return option


def chosen_key_or_prefix(arguments: argparse.Namespace) -> tuple[str | None, str | None]:
    """Return the key and the prefix from ``add_key_or_prefix``. Giving both is a usage error."""
    if arguments.is_prefix:
        return None, _only_prefix(arguments, [] if arguments.key is None else [arguments.key])
    if arguments.key == "":
        arguments.parser.error("the KEY is empty; --prefix '' selects all keys")
    return arguments.key, None


def chosen_prefix(arguments: argparse.Namespace) -> str | None:
    """Return the prefix, or None if keys were given. Giving neither or both is a usage error."""
    if not arguments.is_prefix:
        if not arguments.names:
            arguments.parser.error("specify a KEY or --prefix PREFIX")
        return None
    return _only_prefix(arguments, arguments.names)


def warn_of_patterns(prefixes: str | list[str] | None) -> None:
    """Warn of a prefix that ends with ``*``, before a command starts. ``run`` takes several prefixes."""
    for prefix in [prefixes] if isinstance(prefixes, str) else prefixes or []:
        if prefix.endswith("*"):
            explain_pattern(prefix)


def warn_of_missing_separator(prefix: str, name: str) -> bool:
    """Warn if prepending ``prefix`` to ``name`` joins two words. Return whether it does."""
    is_joined = prefix[-1:].isalnum() and name[:1].isalnum()
    if is_joined:
        from shlex import quote

        print_note(
            f"--prefix adds no separator, so {quote(name)} becomes {quote(prefix + name)}; if you want one,"
            f" use --prefix {quote(prefix + '/')}"
        )
    return is_joined


def explain_pattern(prefix: str) -> bool:
    """Warn that wildcards match literally, if ``prefix`` contains one. Return whether it does."""
    start = re.split(r"[*?\[]", prefix)[0]
    if start != prefix:
        from shlex import quote

        advice = f"try {quote(start)}" if start else "a prefix is the start of a key, such as flags/"
        print_note(f"{quote(prefix)} is taken as a literal prefix, not as a pattern; {advice}")
    return start != prefix


def _add_prefix(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--prefix",
        nargs="?",
        action=_TakePrefix,
        help="select all keys that start with PREFIX, instead of naming them",
    )
    parser.set_defaults(is_prefix=False)
    add_mv(parser)


def _only_prefix(arguments: argparse.Namespace, names: list[str]) -> str:
    candidates: list[str] = [*names, *([] if arguments.prefix is None else [arguments.prefix])]
    if len(candidates) != 1:
        arguments.parser.error("--prefix takes one prefix and no KEY, as in --prefix app/")
    return candidates[0]


class _TakePrefix(LastWins):
    """Stores ``--prefix``, and sets ``is_prefix`` to record that it came from the command line."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: object,
        option_string: str | None = None,
    ) -> None:
        super().__call__(parser, namespace, values, option_string)
        namespace.is_prefix = True
