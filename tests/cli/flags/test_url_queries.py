"""No error shows the query of a URL, which may hold a token."""

from contextlib import suppress
from pathlib import Path

import pytest

from kvgossip import AsyncClient, Client
from kvgossip.cli.main import main
from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.node_url import redact_secrets
from tests.api.stub_server import respond_with, stub_server
from tests.cli.commands import Captured

MARK = "c0ffee42"
SERVE = "serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0"
COMMANDS = (
    "get a --url BAD",
    "get a --url GOOD,BAD --print-config",
    "get a --url GOOD --token-file BAD",
    "get a --url GOOD --config BAD",
    "status --url GOOD BAD",
    "put a BAD --url GOOD",
    "batch BAD --url GOOD",
    "import BAD --url GOOD",
    "backup BAD --url GOOD",
    f"import redis://127.0.0.1:0?password={MARK} --url GOOD",
    "mirror --from BAD --to GOOD --prefix a/",
    "mirror --from GOOD --to BAD --prefix a/",
    f"{SERVE} --seeds BAD",
    f"{SERVE} --seeds BAD --print-config",
    f"{SERVE} --redis-listen BAD",
    f"{SERVE} --advertise-redis BAD",
    f"{SERVE} --allow-origin BAD",
    f"{SERVE} --allow-host BAD",
)


@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_hides_the_query(
    command: str, capfd: Captured, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with stub_server(respond_with(502)) as server, suppress(SystemExit):
        main(command.replace("BAD", f"GOOD?token={MARK}").replace("GOOD", server.url).split())
    output = "".join(capfd.readouterr())
    assert output
    assert MARK not in output


@pytest.mark.parametrize("client", [Client, AsyncClient])
@pytest.mark.parametrize(
    "url",
    [
        f"http://n1:7700?token={MARK}",
        f"http://n1:7700,https://n2/kv?a=1,b c&token={MARK}",
        f"n1?{MARK}",
        f"http://n1?user=ada@example.com&token={MARK}",
        f"http://ada:{MARK}?{MARK}@n1",
    ],
)
def test_a_client_hides_the_query(client: type[Client | AsyncClient], url: str) -> None:
    with pytest.raises(SettingError) as raised:
        client(url)
    assert MARK not in str(raised.value)


@pytest.mark.parametrize("target", ["https://sso/login", "/login"])
def test_a_redirect_is_shown_without_its_query(target: str) -> None:
    with (
        stub_server(respond_with(302, Location=f"{target}?state={MARK}")) as proxy,
        pytest.raises(SettingError) as raised,
    ):
        Client(proxy.url).get("a")
    assert f"redirects to {target}?***; correct" in str(raised.value)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (
            "'http://n1:7700/kv?t=1' is wrong. Did you mean a?",
            "'http://n1:7700/kv?***' is wrong. Did you mean a?",
        ),
        ("http://u:p@n1?t=1 and n2:7700?t=1", "http://***@n1?*** and n2:7700?***"),
        ("http://n1?t=1,http://n2", "http://n1?***,http://n2"),
        ("Did you mean http://n1:7700?", "Did you mean http://n1:7700?"),
        ("flags/a?b=c", "flags/a?b=c"),
    ],
)
def test_the_text_around_a_query_stays(text: str, shown: str) -> None:
    assert redact_secrets(text) == shown
