"""The arguments of commands that take keys or a prefix (``client/http/urls.py`` has the rule for prefixes).

``--prefix app/`` and ``app/ --prefix`` are equivalent, since etcdctl users write the latter. Prefix mode can
be selected only on the command line: a ``prefix`` that a variable or file sets for ``restore`` must not make
``delete`` remove many keys.
"""

import argparse

from kvgossip.cli.flags.arguments import LastWins, add_mv
from kvgossip.terminal.exit_code import usage_error
lazy from kvgossip.client.http import urls


def add_partial_prefix(parser: argparse.ArgumentParser) -> None:
    """Every command that calls ``check_prefix`` has this flag."""
    parser.add_argument(
        "--partial-prefix",
        action="store_true",
        help="accept a prefix that ends within a name, so that tmp matches both tmp/a and tmp2/a",
    )


def check_prefix(prefix: str, *, is_partial: bool) -> None:
    """Raise a usage error unless the prefix ends at a separator, or ``--partial-prefix`` waives that.

    An empty prefix passes, because ``parser.py`` has refused it unless the user asked for all keys.
    """
    if not prefix.isprintable():
        raise usage_error(f"the prefix {prefix!r} must be printable UTF-8 text")
    try:
        urls.check_prefix(prefix, is_partial=is_partial, option="--partial-prefix")
    except ValueError as error:
        raise usage_error(str(error)) from None


def check_literal(prefix: str) -> None:
    """Raise a usage error for a pattern. Searches, policies and permissions may end within a name."""
    try:
        urls.check_literal(prefix)
    except ValueError as error:
        raise usage_error(str(error)) from None


def add_keys_or_prefix(parser: argparse.ArgumentParser) -> None:
    """Accept any number of keys, or ``--prefix``. Read the choice with ``chosen_prefix``."""
    parser.add_argument("names", metavar="KEY", nargs="*", help="one or more keys")
    _add_prefix(parser)


def add_key_or_prefix(parser: argparse.ArgumentParser) -> None:
    """Accept at most one key, or ``--prefix``. Read the choice with ``chosen_key_or_prefix``."""
    parser.add_argument("key", metavar="KEY", nargs="?", help="the name of the key")
    _add_prefix(parser)
    add_all(parser)


def add_all(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--all", dest="selects_all", action="store_true", help="select all keys")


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


def merge_prefix_option(arguments: argparse.Namespace) -> None:
    """Store the value of ``--prefix`` in ``arguments.prefix``."""
    option: str | None = getattr(arguments, "prefix_option", None)
    if "prefix_option" in arguments and (option is None) == (arguments.prefix is None):
        arguments.parser.error("specify exactly one prefix, as in --prefix app/")
    arguments.prefix = option or arguments.prefix or ""


def chosen_key_or_prefix(arguments: argparse.Namespace) -> tuple[str | None, str | None]:
    """Return the key and the prefix from ``add_key_or_prefix``. Giving both is a usage error."""
    if arguments.is_prefix or arguments.selects_all:
        return None, _only_prefix(arguments, [] if arguments.key is None else [arguments.key])
    return arguments.key, None


def chosen_prefix(arguments: argparse.Namespace) -> str | None:
    """Return the prefix, or None if keys were given. Giving neither or both is a usage error."""
    if not (arguments.is_prefix or arguments.selects_all):
        if not arguments.names:
            arguments.parser.error("specify a KEY or --prefix PREFIX")
        return None
    return _only_prefix(arguments, arguments.names)


def _add_prefix(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--prefix",
        nargs="?",
        action=_TakePrefix,
        help="select all keys that start with PREFIX, instead of naming them",
    )
    parser.set_defaults(is_prefix=False, selects_all=False)
    add_mv(parser)


def _only_prefix(arguments: argparse.Namespace, names: list[str]) -> str:
    if arguments.selects_all:
        if names or arguments.is_prefix:
            arguments.parser.error("--all cannot be combined with a KEY or --prefix")
        return ""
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
