"""``kvgossip map-get``: print one field of a map, or all fields as a JSON object."""

import argparse
import json

from kvgossip.cli.flags.arguments import Commands, add_format, add_url
from kvgossip.cli.flags.replicas import add_read_replicas
from kvgossip.formats.text import value_json
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import print_json, print_rows, write_value
lazy from kvgossip.cli.keys.hints import explain_missing
lazy from kvgossip.client import listings
lazy from kvgossip.terminal.names import print_names
lazy from kvgossip.tools.remote.client import Client, ClientOperation, raw


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "map-get",
        help="read a map or one of its fields, or list all maps",
        description="With FIELD, prints its value unchanged, or exits with code 3 if it is missing. With only"
        " MAP, prints all fields as a JSON object. Without arguments, prints the names of all"
        " maps.",
        epilog="examples:"
        "\n  kvgossip map-get site theme"
        "\n  kvgossip map-get site"
        "\n  kvgossip map-get -o json",
    )
    parser.add_argument("name", metavar="MAP", nargs="?", help="the name of the map (default: list all maps)")
    parser.add_argument("field", metavar="FIELD", nargs="?", help="the field to read (default: all fields)")
    parser.add_argument("--sum", action="store_true", help="print the sum of all integer fields")
    add_format(parser, "the output format (default: json for a whole map, otherwise plain)")
    add_read_replicas(parser)
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    client, name = Client(arguments.url), arguments.name
    if arguments.sum and (name is None or arguments.field is not None):
        arguments.parser.error("--sum requires MAP and takes no FIELD")
    if name is None:
        print_names(client.iterate(listings.keys("map")), arguments.format)
        return ExitCode.OK
    if arguments.field is not None:
        _print_field(arguments)
        return ExitCode.OK
    if arguments.sum:
        print(client.call(listings.aggregate("map", raw(name), "sum")))
    else:
        fields = dict(client.iterate(listings.elements("map", raw(name))))
        _print_fields(fields, arguments.format or "json")
    return ExitCode.OK


def _print_field(arguments: argparse.Namespace) -> None:
    get = ClientOperation("get", "map", arguments.name, arguments.field)
    try:
        reply = Client(arguments.url).perform(get).check(200)
    except CommandError as error:
        raise explain_missing(error, arguments.url, arguments.name, "map", "read") from None
    if arguments.format != "json":
        write_value(reply.body)
        return
    expires = reply.headers.get("Kv-Expires")
    names = {"key": arguments.name, "field": arguments.field}
    expiry = {"expires_ms": int(expires)} if expires else {}
    print_json({**names, **value_json(reply.body), "type": reply.headers["Content-Type"], **expiry})


def _print_fields(fields: dict[str, object], output: str) -> None:
    if output == "json":
        print_json(fields)
    else:
        rows = [
            (name, value if isinstance(value, str) else json.dumps(value)) for name, value in fields.items()
        ]
        print_rows(output, ("FIELD", "VALUE"), rows)
