"""The commands, flags, variables and file keys of releases up to 0.4.0 work, and help does not show them."""

import re

import pytest

from kvgossip.cli.flags.command_settings import commands_of
from kvgossip.cli.flags.configuration import configure
from kvgossip.cli.flags.parser import move_command_first
from kvgossip.cli.main import build_parser, main

PARSER = build_parser()


def parse(line, **environment):
    arguments = PARSER.parse_args(move_command_first(PARSER, line.split()))
    configure(arguments, environment)
    return arguments


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("add n -2 --name once", "incr n -2 --idempotency-key once"),
        ("--name once add n", "incr n --idempotency-key once"),
        ("map-add site hits", "map-incr site hits"),
        ("retirement", "gc"),
        ("sim tallies --seeds 2", "sim datatypes --seeds 2"),
        ("invite --for 1h", "invite --ttl 1h"),
        ("invite --take-back all", "invite --revoke all"),
        ("--rewind restore file", "restore file --rollback"),
        ("set k v --copies=2", "set k v --replicas 2"),
        ("put k --copies all file", "put k file --replicas all"),
    ],
)
def test_an_old_command_line_means_the_same_as_the_new_one(old, new):
    assert parse(old) == parse(new)


def test_values_and_other_subcommands_are_not_renamed():
    assert parse("set -- --copies v").key == "--copies"
    assert parse("add add").key == "add"
    assert parse("account add ada").path == ("account", "add")


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("line", "keys", "text", "dest", "expected"),
    [
        ("set k v", ("copies", "replicas"), '"all"', "copies", "all"),
        ("incr n", ("name", "idempotency_key"), '"once"', "name", "once"),
        ("restore file", ("rewind", "rollback"), "true", "rewind", True),
        ("sim datatypes", ("sim.tallies.jobs", "sim.datatypes.jobs"), "3", "jobs", 3),
    ],
)
def test_both_names_work_as_a_variable_and_as_a_file_key(tmp_path, line, keys, text, dest, expected):
    file = tmp_path / "settings.toml"
    for key in keys:
        variable = "KVGOSSIP_" + key.upper().replace(".", "_")
        assert getattr(parse(line, **{variable: text.strip('"')}), dest) == expected
        file.write_text(f"{key} = {text}")
        assert getattr(parse(line, KVGOSSIP_CONFIG=str(file)), dest) == expected


def test_help_for_an_old_command_describes_the_new_one(capfd):
    assert main(["help", "sim", "tallies"]) == 0
    assert "usage: kvgossip sim datatypes" in capfd.readouterr().out


def test_help_shows_no_old_name():
    old_name = r"(--(name|for|take-back|rewind|copies)|kvgossip add|map-add|retirement|tallies)\b"
    for parser in (PARSER, *dict(commands_of(PARSER)).values()):
        assert not re.search(old_name, parser.format_help()), parser.prog
