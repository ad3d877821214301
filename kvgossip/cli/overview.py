"""The texts of ``kvgossip --help``, which fits one screen, and of ``kvgossip help``, the full list."""

import argparse
from collections.abc import Iterable, Mapping
from shutil import get_terminal_size
from textwrap import fill

from kvgossip.cli.flags.parser import ALIASES

OVERVIEW = """\

kvgossip is an eventually consistent, leaderless key-value store built on CRDTs.

Common commands:
  demo                   watch a local cluster survive a network partition
  serve                  run a node; add --seeds HOST to join a cluster
  set KEY TEXT           set a key to a text value
  get KEY                read a key
  delete KEY             delete a key
  list PREFIX            list the keys under a prefix
  watch PREFIX           print changes to keys as they happen
  incr KEY               increment a counter
  members                list the cluster's nodes
  status                 show the health and state of a node
  check                  check whether all nodes have converged
  bench partition        measure how fast a cluster converges after a partition

Commands connect to http://127.0.0.1:7700, or to --url URL or KVGOSSIP_URL.

`kvgossip help` lists all commands, such as those for sets, maps and backups.
`kvgossip help COMMAND` shows a command's options and examples.
"""
"""What follows the usage line in ``--help``. Together they must fit 24 lines of 80 columns, with a prompt."""

_HEAD = """\

kvgossip is an eventually consistent, leaderless key-value store built on CRDTs.

First steps:
  kvgossip demo                   watch a local cluster survive a partition
  kvgossip serve                  start a node; then, in another terminal:
  kvgossip set greeting hello     write a key
  kvgossip get greeting           read it
  kvgossip help set               show a command's options and examples
"""
_FOOT = """\
Commands connect to http://127.0.0.1:7700 by default. To use other nodes, pass
--url URL[,URL...] or set KVGOSSIP_URL. For TLS and accounts, see `kvgossip
help init` and --credentials-file. `kvgossip --version` prints the version.

Exit codes: 0 success, 1 failure, 2 usage error, 3 not found, 4 unreachable or
timed out, 5 unhealthy or not converged, 6 conflict, 7 too few replicas,
8 data skipped by an import, 130 interrupted.
"""


def command_list(parser: argparse.ArgumentParser, groups: Mapping[str, Iterable[str]]) -> str:
    """List every command. ``groups`` maps each section title to the names of its commands."""
    (commands,) = (action for action in parser._actions if isinstance(action, argparse._SubParsersAction))
    summaries = {choice.dest: choice.help or "" for choice in commands._choices_actions}
    indent = max(map(len, summaries)) + 4
    width = max(get_terminal_size().columns, indent + 20)
    sections = [parser.format_usage() + _HEAD]
    for title, names in groups.items():
        lines = (
            fill(
                summaries[name],
                width,
                initial_indent=f"  {name}".ljust(indent),
                subsequent_indent=" " * indent,
            )
            for name in names
        )
        sections.append("\n".join((f"{title}:", *lines, "")))
    aliases = ", ".join(f"{alias} ({name})" for alias, name in ALIASES.items())
    return "\n".join((*sections, f"Aliases: {aliases}\n", _FOOT))
