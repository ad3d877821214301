"""Using a name of another data type is explained in the error."""

import re
import shlex
from collections.abc import Iterator

import pytest

from kvgossip.cli.keys.get import LOOKUPS_MAX
from kvgossip.cli.keys.hints import COMMANDS_BY_ACTION
from kvgossip.cli.main import build_parser, main
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.client import Client
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.api.stub_server import respond_with, stub_server
from tests.cli.commands import Captured
from tests.suites import cases

PROBLEM = {"Content_Type": "application/problem+json"}


@pytest.fixture(autouse=True)
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        server.put("/v1/kv/flags/beta", b"1")
        server.put("/v1/mv/cart", b"milk")
        server.put("/v1/set/online?member=ada", b"")
        server.put("/v1/map/site?field=theme", b"dark")
        monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
        yield server


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The target of every request that a command sends."""
    sent, send = list[str](), Client._send

    def record(client, request):
        sent.append(request.target)
        return send(client, request)

    monkeypatch.setattr(Client, "_send", record)
    return sent


def suggested_commands(text: str) -> list[str]:
    return re.findall(r"`kvgossip ([^`]*)`", text)


@pytest.mark.slow
@cases(
    ("argv", "code", "out", "advice"),
    [
        ("get online", 3, "", "set-list online"),
        ("get site --etag", 3, "", "map-get site"),
        ("get cart", 3, "", "get --mv cart"),
        ("get --mv flags/beta", 3, "", "get flags/beta"),
        ("get flags/beta site", 3, "flags/beta\t1\n", "map-get site"),
        ("trace online", 3, "", "set-list online"),
        ("touch online --ttl 5m", 3, "", "touch --kind set --ttl DURATION online"),
        ("touch flags/beta --kind map --ttl 5m", 3, "", "touch --ttl DURATION flags/beta"),
        ("map-get online ada", 3, "", "set-list online"),
        ("get flags/*", 3, "", "get --prefix flags/"),
    ],
    quick=3,
)
def test_the_hint_names_the_command_to_use(
    capfd: Captured, argv: str, code: int, out: str, advice: str
) -> None:
    assert main(argv.split()) == code
    captured = capfd.readouterr()
    assert (captured.out, suggested_commands(captured.err)) == (out, [advice])


def test_every_offered_command_exists() -> None:
    parser = build_parser()
    for commands in COMMANDS_BY_ACTION.values():
        for template in commands.values():
            parser.parse_args(template.format("-- -name").replace("DURATION", "1h").split())


def test_the_offered_command_can_be_pasted(capfd: Captured) -> None:
    name = "-it's $(a) {b}"
    assert main(["set-add", "--", name, "ada"]) == ExitCode.OK
    assert main(["get", "--", name]) == ExitCode.NOT_FOUND
    (advice,) = suggested_commands(capfd.readouterr().err)
    assert main(shlex.split(advice)) == ExitCode.OK
    assert capfd.readouterr().out == "ada\n"


@pytest.mark.parametrize("argv", ["get none", "delete none", "set-remove site bob", "map-get site none"])
def test_there_is_no_hint_unless_the_type_is_wrong(server: RunningServer, capfd: Captured, argv: str) -> None:
    server.put("/v1/set/site?member=ada", b"")
    main(argv.split())
    assert not suggested_commands(capfd.readouterr().err)


def test_deleting_a_missing_key_still_writes_a_tombstone(server: RunningServer) -> None:
    assert main(["delete", "none"]) == ExitCode.OK
    assert server.get("/v1/kv/none").headers["kv-deleted"] == "true"


@cases(
    "argv",
    [
        *(
            "get flags/beta",
            "get --prefix flags/",
            "list",
            "list none/",
            "delete flags/beta --types kv",
            "delete cart --types mv",
            "delete online --types kv",
            "set-list site",
        ),
        *("set online 1", "incr online", "touch flags/beta --ttl 1h", "set-add site a", "map-set online a b"),
        *(
            "set-list online",
            "set-remove online ada",
            "map-get site",
            "map-remove site theme",
            "map-incr site n",
        ),
    ],
    quick=3,
)
def test_a_command_that_succeeds_sends_one_request_and_gets_no_hint(
    requests: list[str], capfd: Captured, argv: str
) -> None:
    assert main(argv.split()) == ExitCode.OK
    assert (len(requests), capfd.readouterr().err) == (1, "")


def test_only_the_first_missing_names_are_looked_up(requests: list[str]) -> None:
    main(["get", *map(str, range(20))])
    assert sum(target.startswith("/v1/set/") for target in requests) == LOOKUPS_MAX


@pytest.mark.parametrize(("status", "problem"), [(403, "missing-right"), (404, "unknown-path"), (500, "")])
def test_a_lookup_that_fails_changes_nothing(capfd: Captured, status: int, problem: str) -> None:
    def respond(handler) -> None:
        code, name = (404, "not-found") if "field=" in handler.path else (status, problem)
        body = f'{{"type": "/problems/{name}", "title": "{name}", "detail": "{name}"}}'.encode()
        respond_with(code, body, **(PROBLEM if name else {}))(handler)

    with stub_server(respond) as node:
        assert main(["map-get", "online", "ada", "--url", node.url]) == ExitCode.NOT_FOUND
        assert len(node.requests) == 2
    assert capfd.readouterr().err == "kvgossip: not-found\n"
