"""``kvgossip import``: import keys from a file (``import_file.py``) or Redis (``redis_import/``)."""

import argparse
import os
from importlib.util import find_spec

from kvgossip.cli.flags.arguments import Commands, add_format, add_url
from kvgossip.cli.flags.key_selection import add_partial_prefix, check_prefix
from kvgossip.cli.flags.read_options import add_read_options, read_options
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.extras import install_advice
from kvgossip.terminal.output import Listing
lazy from kvgossip.model.database_names import DATABASE_COUNT
lazy from kvgossip.tools.data.import_file import import_file
lazy from kvgossip.tools.data.redis_import.importer import import_redis
lazy from kvgossip.tools.data.redis_import.url import is_redis_url, parse_redis_url


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "import",
        help="import keys from a file or from Redis",
        description="FILE can be a kvgossip export, the output of get -o json, an export from Consul (consul"
        " kv export) or etcd (etcdctl get --prefix '' -w json), Kubernetes ConfigMaps and Secrets, or a"
        " configuration file: YAML, JSON, TOML, INI, Java properties or .env. Nesting becomes a path, such as"
        " primary/host. Anything but an export or JSON needs an extension or --input-format."
        " Keys that already have the right value are not"
        " written again, so an interrupted import can be repeated. If any part of FILE is invalid, nothing"
        " is written. If an mv key has values on the node that FILE lacks, the key is skipped and the exit"
        " code is 6, unless --siblings says what to do. In place of FILE, a URL of the form"
        " redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS, copies the strings, hashes"
        " and sets of a running Redis with their TTLs. The password can also be in REDISCLI_AUTH. Whatever"
        " cannot be copied is reported, and the exit code is then 8.",
        epilog="example: kvgossip import .env --prefix app/ --dry-run",
    )
    parser.add_argument(
        "file",
        metavar="FILE",
        nargs="?",
        default="-",
        help="the file to import, optionally gzip-compressed, or a redis:// URL; - is stdin, the default",
    )
    parser.add_argument(
        "--prefix", metavar="PREFIX", default="", help="a prefix to add to every imported key, such as app/"
    )
    add_partial_prefix(parser)
    parser.add_argument(
        "--target-db",
        metavar="N",
        type=int,
        help="the database, from 0 to 15, that receives the one in a redis:// URL (default: 0)",
    )
    parser.add_argument("--dry-run", action="store_true", help="only list what would change")
    parser.add_argument(
        "--siblings",
        choices=("keep", "replace"),
        help="for mv keys, keep the values that only the node has, or replace them with those in FILE",
    )
    add_read_options(parser)
    add_format(parser, "with --dry-run, json prints the changes as an array (default: plain)")
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    if arguments.format is not None and not arguments.dry_run:
        arguments.parser.error("-o requires --dry-run")
    check_prefix(arguments.prefix, is_partial=arguments.partial_prefix)
    preview = Listing(arguments.format) if arguments.dry_run else None
    if is_redis_url(arguments.file):
        return _run_for_redis(arguments, preview)
    if arguments.target_db is not None:
        arguments.parser.error("--target-db applies only to an import from Redis")
    if arguments.file != "-" and os.path.isdir(arguments.file):
        raise CommandError(
            f"{arguments.file} is a directory: use kvgossip apply for configuration files, or kvgossip load"
            " to store each file as one value"
        )
    return import_file(
        arguments.file,
        arguments.url,
        prefix=arguments.prefix,
        siblings=arguments.siblings,
        options=read_options(arguments),
        preview=preview,
    )


def _run_for_redis(arguments: argparse.Namespace, preview: Listing | None) -> ExitCode:
    file_only_flags = {
        "--siblings": arguments.siblings,
        "--input-format": arguments.input_format,
        "--qualify": arguments.qualify,
        "--last-wins": arguments.last_wins,
        "--profile": arguments.profiles,
        "--ini-dialect": arguments.ini_dialect,
        "--allow-large": arguments.allow_large,
        "--from-env": arguments.from_env,
    }
    for flag, value in file_only_flags.items():
        if value:
            arguments.parser.error(f"{flag} applies only to files, not to an import from Redis")
    url = parse_redis_url(arguments.file, os.environ)
    if arguments.target_db is not None:
        if not 0 <= arguments.target_db < DATABASE_COUNT:
            arguments.parser.error(f"--target-db must be from 0 to {DATABASE_COUNT - 1}")
        if url.database is None:
            arguments.parser.error("--target-db requires a URL that ends with a database, such as /0")
    if find_spec("redis") is None:
        raise CommandError(f"importing from Redis requires redis-py; {install_advice('redis')}")
    return import_redis(
        url,
        arguments.url,
        prefix=arguments.prefix.encode(),
        target_database=arguments.target_db,
        preview=preview,
    )
