"""``kvgossip list``: every key once and in order, however many pages it takes."""

import json
from collections.abc import Callable, Iterator

import pytest

from kvgossip.cli.main import main
from kvgossip.client import listings
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import Captured

KEYS = ["a/1", "a/2", "a/b/1", "b", "b+ &=%\n", "c/ü"]

RunList = Callable[..., str]


@pytest.fixture(scope="module")
def populated_server() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        for key in KEYS:
            assert main(["put", key, "--value", "x", "--url", url_of(server)]) == ExitCode.OK
        server.put("/v1/mv/causal", b"1")
        yield server


@pytest.fixture
def run_list(populated_server: RunningServer, capfd: Captured, monkeypatch: pytest.MonkeyPatch) -> RunList:
    monkeypatch.setattr(listings, "PAGE_MAX", 2)

    def run(*argv: str) -> str:
        capfd.readouterr()
        assert main(["list", *argv, "--url", url_of(populated_server)]) == ExitCode.OK
        return capfd.readouterr().out

    return run


def test_every_key_is_listed_once_and_in_order_over_many_pages(run_list: RunList) -> None:
    assert json.loads(run_list("-o", "json"))[0].keys() >= {"key", "etag", "size", "type"}
    assert [item["key"] for item in json.loads(run_list("-o", "json"))] == KEYS


@pytest.mark.parametrize(("flags", "end"), [((), "\n"), (("-0",), "\0")])
def test_a_pipe_gets_the_names_as_they_are(run_list: RunList, flags: tuple[str, ...], end: str) -> None:
    assert run_list(*flags) == "".join(key + end for key in KEYS)


@pytest.mark.parametrize(
    ("argv", "keys"),
    [
        (["a/"], ["a/1", "a/2", "a/b/1"]),
        (["b+ &=%"], ["b+ &=%\n"]),
        (["--start", "a/2", "--end", "b"], ["a/2", "a/b/1"]),
        (["--limit", "3"], KEYS[:3]),
        (["--reverse", "--limit", "3"], KEYS[:-4:-1]),
        (["nothing"], []),
        (["--mv"], ["causal"]),
    ],
)
def test_a_listing_can_be_narrowed(run_list: RunList, argv: list[str], keys: list[str]) -> None:
    assert [item["key"] for item in json.loads(run_list("-o", "json", *argv))] == keys


def test_a_separator_shows_one_level(run_list: RunList) -> None:
    assert run_list("--separator", "/").splitlines() == ["a/", "b", "b+ &=%", "", "c/"]
    assert json.loads(run_list("a/", "--separator", "/", "-o", "json")) == ["a/1", "a/2", "a/b/"]


def test_a_table_has_sizes_and_types(run_list: RunList) -> None:
    header, row, *_ = run_list("-o", "table").splitlines()
    assert header.split() == ["BYTES", "TYPE", "KEY"]
    assert row.split() == ["1", "text/plain;", "charset=utf-8", "a/1"]
    assert header.index("KEY") == row.index("a/1")
