"""Real nodes: which departures count toward ``copies``, and how a stopped member is reported."""

import asyncio
import json
import signal
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import unquote

import pytest

from kvgossip import Client, Node
from kvgossip.cli.main import main
from kvgossip.client.errors import TooFewReplicasError
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured
from tests.cli.node_processes import EPHEMERAL_PORTS, ready_url, wait_for_state
from tests.cli.processes import command, read_until, signal_and_wait
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

NAME = "nö%2"
MISSING = f"{NAME} (stopped); start or reconnect each absent node, or run `kvgossip forget NAME`"


def put(url: str, query: str) -> tuple[int, str, str]:
    """Return the status, the copies and the missing nodes of a write."""
    connection = HTTPConnection(url.removeprefix("http://"), timeout=DEADLINE_S)
    connection.request("PUT", f"/v1/kv/k?{query}", b"1")
    response = connection.getresponse()
    connection.close()
    return (
        response.status,
        response.headers["Kv-Copies"],
        unquote(response.headers.get("Kv-Missing", "")).removeprefix("missing on "),
    )


def test_a_stopped_member_is_counted_and_named_until_it_is_forgotten(
    tmp_path: Path, capsys: Captured
) -> None:
    (peer,) = free_addresses(1)
    with command("serve", "--listen", "127.0.0.1:0", "--peer-listen", peer, "--node", "n1") as first:
        url = ready_url(first)

        def run(*arguments: str, code: ExitCode = ExitCode.OK) -> str:
            assert main([*arguments, "--url", url]) == code
            return "".join(capsys.readouterr())

        with command(
            "serve", *EPHEMERAL_PORTS, "--node", NAME, "--seeds", peer, "--data-dir", tmp_path
        ) as second:
            read_until(second, "is ready")
            wait_for_state(url, NAME, "alive")
            assert signal_and_wait(second, signal.SIGTERM) == 0
        wait_for_state(url, NAME, "left")

        for query in ("copies=majority&max-wait=0.05", "copies=all&max-wait=0.05&ttl=60"):
            status, copies, missing = put(url, query)
            assert (status, copies) == (503, "1/2")
            assert missing.startswith(MISSING)
        assert put(url, "copies=1") == (204, "1/2", "")
        with Client(url) as client, pytest.raises(TooFewReplicasError) as raised:
            client.set("k", 1, replicas="majority")
        assert f"missing on {MISSING}" in str(raised.value)
        output = run("set", "k", "1", "--replicas", "all", "--timeout", "2s", code=ExitCode.UNDER_REPLICATED)
        assert f"missing on {MISSING}" in output

        warning = f"{NAME} is stopped"
        assert warning in run("check", "--members", "1")
        assert "only running member" in run("check")
        assert warning in run("check", "--output", "plain")
        assert warning in run("status")
        assert f"1 of 2 alive ({NAME} stopped)" in run("status")
        (write,) = json.loads(run("trace", "k", "--output", "json"))["writes"]
        assert [member["is_stopped"] for member in write["members"]] == [False, True]

        run("forget", NAME)
        assert put(url, "copies=all") == (204, "1/1", "")
        assert "stopped" not in run("status") + run("check")


@pytest.mark.parametrize("kind", ["leave", "ephemeral", "in-memory"])
def test_other_departures_are_not_counted(kind: str, tmp_path: Path) -> None:
    (peer,) = free_addresses(1)
    flags: list[str | Path] = [] if kind == "in-memory" else ["--data-dir", tmp_path]
    flags += ["--tag", "kvgossip.ephemeral=true"] if kind == "ephemeral" else []
    with command("serve", "--listen", "127.0.0.1:0", "--peer-listen", peer, "--node", "n1") as first:
        url = ready_url(first)
        with command("serve", *EPHEMERAL_PORTS, "--node", "n2", "--seeds", peer, *flags) as second:
            second_url = ready_url(second)
            wait_for_state(url, "n2", "alive")
            if kind == "leave":
                assert main(["leave", "--url", second_url]) == ExitCode.OK
            else:
                signal_and_wait(second, signal.SIGTERM)
            wait_for_state(url, "n2", "left")
        assert put(url, "copies=all") == (201, "1/1", "")


def test_a_closed_embedded_node_is_counted(tmp_path: Path) -> None:
    first_peer, second_peer = free_addresses(2)

    async def scenario() -> None:
        async with Node(node="n1", peer_listen=first_peer) as first:
            await first.set("k", 0)
            async with Node(
                node="n2", peer_listen=second_peer, seeds=first_peer, data_dir=tmp_path
            ) as second:
                await second.set("k", 1, replicas=2)
            with pytest.raises(TooFewReplicasError, match=r"1 of 2 .* missing on n2 \(stopped\)"):
                await first.with_replicas("majority", max_wait=0.5).set("k", 2)

    asyncio.run(scenario())
