"""docs/reference/settings.md matches the docstrings, and leads to every flag, setting and limit."""

import re
import tomllib
from dataclasses import fields
from enum import Enum
from pathlib import Path

import pytest

from kvgossip import config
from kvgossip.cli.flags.command_settings import all_settings, commands_of
from kvgossip.cli.flags.configuration import configure
from kvgossip.cli.main import build_parser, main
from kvgossip.config import Tuning
from kvgossip.runtime.settings import Settings
from tests.docs.markdown import blocks, read, rows, section
from tests.docs.nodes import has_curl, run_section
from tests.docs.settings_page import NAME, OPERATOR_SETTINGS, documented, settings_page

PAGE = read(NAME)
PARSER = build_parser()
SERVE = dict(commands_of(PARSER))["serve",]
FLAGS = {flag.strip("`") for _, flags in rows(section(PAGE, "Flags")) for flag in flags.split()}
LIMITS = {name: value for name, value in vars(config).items() if name.isupper()}


def as_listed(value: object) -> str:
    """A value as the page has it, without its unit."""
    if isinstance(value, bool | Enum):
        return f"`{str(value).lower()}`"
    return f"{value:,}" if isinstance(value, int) else str(value)


def listed(text: str) -> list[tuple[str, str]]:
    """The name and the value of each table row, without the unit."""
    return [(row[0].strip("`"), row[1].split()[0]) for row in rows(text)]


def test_page_matches_the_docstrings() -> None:
    assert settings_page() == PAGE, "run: python -m tests.docs.settings_page"


def test_every_flag_of_serve_is_listed() -> None:
    flags = {flag for action in SERVE._actions for flag in action.option_strings}
    assert flags - {"-h", "--help", "--config", "--print-config"} == FLAGS
    assert {f"--{field.name.replace('_', '-')}" for field in fields(Settings)} - {"--tuning"} <= FLAGS


def test_every_flag_is_also_a_variable_and_a_key_of_its_name() -> None:
    names = {flag.lstrip("-") for flag in FLAGS}
    settings = all_settings(PARSER.parse_args(["status"]))
    found = {spelling.path: spelling.variable for setting in settings for spelling in setting.spellings()}
    for name in names:
        key = name.replace("-", "_")
        assert found[key,] == f"KVGOSSIP_{key.upper()}"


def test_operator_settings_are_listed_with_their_defaults() -> None:
    expected = [(name, as_listed(getattr(Tuning(), name))) for name in OPERATOR_SETTINGS]
    assert listed(section(PAGE, "Tuning")) == expected


def test_other_tuning_settings_that_the_page_names_exist() -> None:
    named = set(re.findall(r"`(\w+)`", section(PAGE, "Internal settings and limits")))
    assert "fanout" in named
    assert named <= {field.name for field in fields(Tuning)}


def test_print_config_lists_every_tuning_setting(capsys: pytest.CaptureFixture[str]) -> None:
    main(["serve", "--print-config"])
    printed = tomllib.loads(capsys.readouterr().out)
    assert printed["tuning"].keys() == {field.name for field in fields(Tuning)}


@pytest.mark.parametrize("owner", ["Tuning", None])
def test_the_source_explains_every_setting_and_limit(owner: str | None) -> None:
    assert [found.name for found in documented(config, owner) if not found.text] == []


@has_curl
def test_the_examples_of_settings_do_what_they_say(tmp_path: Path) -> None:
    run_section(PAGE, "Checking the configuration", tmp_path, start_node=False)


def test_example_configuration_file_is_valid(tmp_path: Path) -> None:
    file = tmp_path / "settings.toml"
    (text,) = blocks(PAGE, "toml")
    file.write_text(text)
    arguments = PARSER.parse_args(["serve", "--config", str(file)])
    configure(arguments, {})
    assert arguments.tuning["forget_after_ms"] == 36 * 3_600_000
    assert arguments.tuning["exchange_interval_ms"] == 5_000


@pytest.mark.slow
def test_a_docstring_names_only_settings_and_limits_that_exist() -> None:
    texts = [found.text for owner in ("Tuning", None) for found in documented(config, owner)]
    named = {name for text in texts for name in re.findall(r"`(\w+_\w+)`", text)}
    assert "batch_bytes_max" in named
    assert named - {"wire_version"} <= {*LIMITS, *(field.name for field in fields(Tuning))}
