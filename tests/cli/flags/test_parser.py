"""How people call a command: options first, another tool's word, a typing error, ``help``."""

import json

import pytest

from kvgossip.cli.flags.parser import ALIASES, arranged, choices_of
from kvgossip.cli.flags.suggestions import COMBINATIONS, EXPLANATIONS, OTHER_NAMES
from kvgossip.cli.main import build_parser, main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.api.server import Served

Captured = pytest.CaptureFixture[str]


def refusal(capfd: Captured, *words: str) -> str:
    """The last line of a usage error."""
    with pytest.raises(SystemExit) as end:
        main(words)
    assert end.value.code == ExitCode.USAGE
    return capfd.readouterr().err.splitlines()[-1]


@pytest.mark.long
def test_options_may_stand_before_the_command(served: Served, capfd: Captured) -> None:
    served.put("/v1/kv/words", b"x")
    url = f"http://127.0.0.1:{served.port}"
    for words in (["--url", url, "get", "words"], [f"--url={url}", "--timeout", "5s", "get", "words"]):
        assert main(words) == ExitCode.OK
        assert capfd.readouterr().out == "x"
    assert main(["--url", url, "-o", "json", "members", "-o", "plain"]) == ExitCode.OK
    assert capfd.readouterr().out.startswith("n1\talive"), "of two the later one counts"


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--mv --url U get --mv k", "get --mv --url U --mv k"),
        ("--seeds 3 sim check --steps", "sim check --seeds 3 --steps"),
        ("--trace sim check", "sim check --trace"),
        ("--trace FILE serve", "serve --trace FILE"),
        ("get --url U ls", "get --url U ls"),
        ("--help get", "--help get"),
        ("--url U --help", "--help"),
    ],
)
def test_only_what_stands_before_the_command_moves(words: str, expected: str) -> None:
    assert arranged(build_parser(), words.split()) == expected.split()


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("meant", "attempts"),
    [
        ("list", ["scan", "lsit", "kv ls", "list-keys"]),
        ("get", ["GET key", "kv get key", "gte", "counter get"]),
        ("delete", ["remove key", "kv del key", "del-key"]),
        ("--version", ["version"]),
        ("members", ["member list", "memebrs"]),
        ("invite", ["member add", "add-node"]),
        ("restore", ["snapshot restore file"]),
        ("account add", ["user add ada", "account-add", "account create ada"]),
        ("set KEY TEXT --ttl 60s", ["lease grant 60"]),
        ("sim check", ["sim chek"]),
        (
            "map-get",
            ["map-list", "map list", "list-maps", "map_keys", "maps", "HGETALL", "hgetal", "map-gte"],
        ),
        ("map-remove", ["map-delete", "map-del", "delete-map", "map rm", "help map-delete"]),
        ("map-remove MAP --all", ["map-clear"]),
        ("map-add", ["map-incr"]),
        ("set-list", ["set-members", "set-get", "set-contains", "list-sets", "set-lst"]),
        ("set-list SET --count", ["set-count", "set-size", "scard"]),
        ("set-add", ["setadd", "sadd", "set add admins ada"]),
        ("set-remove", ["set-delete", "set-rm", "set remove admins ada"]),
    ],
)
def test_a_wrong_command_gets_the_one_that_was_meant(
    capfd: Captured, meant: str, attempts: list[str]
) -> None:
    for words in attempts:
        assert refusal(capfd, *words.split()).endswith(f"Did you mean `kvgossip {meant}`?"), words


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("leav", "`kvgossip --help`"),
        ("zzz", "`kvgossip --help`"),
        ("map-zzz", "map-set, map-get, map-remove and map-add"),
        ("txn", "`kvgossip batch`"),
        ("help get get", "`kvgossip get` has no subcommands"),
        ("get key --ulr x", "--url?"),
        ("--ulr x get key", "--url?"),
        ("get key --ttl 5", "`kvgossip get --help`"),
        ("trace key other", "quotes"),
        ("list --prefix a/", "takes PREFIX as an argument"),
        ("export --prefix=a/", "takes PREFIX as an argument"),
        ("delete -key", "Put -- before"),
        ("\x1b[2J", r"'\x1b[2J'"),
    ],
)
def test_another_wrong_word_gets_advice(capfd: Captured, words: str, advice: str) -> None:
    assert advice in refusal(capfd, *words.split())


@pytest.mark.parametrize(
    "words", ["put --type text/html k f", "put k --type text/html f", "put k f --type text/html"]
)
def test_options_may_stand_between_the_arguments(words: str) -> None:
    arguments = build_parser().parse_args(words.split())
    assert (arguments.key, arguments.file, arguments.type) == ("k", "f", "text/html")


def test_an_argument_that_may_be_left_out_has_its_default_before_an_option(
    served: Served, capfd: Captured
) -> None:
    url = f"http://127.0.0.1:{served.port}"
    assert main(["diff", url, "--prefix", "words/", "--url", url]) == ExitCode.OK
    assert main(["diff", url, "--prefix", "words/", url]) == ExitCode.OK


def test_short_words_call_a_command(served: Served, capfd: Captured) -> None:
    served.put("/v1/kv/short/a", b"x")
    served.put("/v1/kv/short/b", b"x")
    url = f"http://127.0.0.1:{served.port}"
    assert main(["rm", "short/a", "--url", url]) == ExitCode.OK
    assert main(["--url", url, "ls", "short/"]) == ExitCode.OK
    assert capfd.readouterr().out == "short/b\n"
    assert main(["help", "del"]) == ExitCode.OK
    assert "kvgossip delete" in capfd.readouterr().out
    assert not ALIASES.keys() & choices_of(build_parser()).keys()


def test_what_is_suggested_for_the_words_of_other_tools_exists() -> None:
    known = choices_of(build_parser())
    assert not (OTHER_NAMES.keys() | EXPLANATIONS.keys()) & {*known, *ALIASES}
    combined = (command for verbs in COMBINATIONS.values() for command in verbs.values())
    for suggested in {*OTHER_NAMES.values(), *combined} - {"--version"}:
        name, *more = suggested.split()
        assert name in known
        if more:
            build_parser(name).parse_args([name, *more])


def test_gc_is_an_alias_of_retirement(served: Served, capfd: Captured) -> None:
    assert main(["gc", "-o", "json", "--url", f"http://127.0.0.1:{served.port}"]) == ExitCode.OK
    assert "held_up_by" in json.loads(capfd.readouterr().out)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("path", [[], ["get"], ["sim"], ["sim", "check"]])
def test_help_prints_what_the_flag_prints(capfd: Captured, path: list[str]) -> None:
    assert main(["help", *path]) == ExitCode.OK
    printed = capfd.readouterr().out
    with pytest.raises(SystemExit) as end:
        main([*path, "--help"])
    assert end.value.code == ExitCode.OK
    assert capfd.readouterr().out == printed
