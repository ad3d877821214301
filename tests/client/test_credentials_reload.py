"""A running client adopts a new credentials file as a whole, and then no longer trusts the old nodes."""

import asyncio
import json
import pickle
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing
from math import inf
from pathlib import Path
from threading import Event
from unittest.mock import Mock

import pytest
import trustme

from kvgossip import AsyncClient, Client, UnreachableError
from kvgossip.client.nodes import credentials
from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.mirror import supervisor
from kvgossip.tools.mirror.cluster import Cluster
from kvgossip.tools.remote.client import Client as CommandClient
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.watch.event_stream import follow
from tests.api.stub_server import problem, respond_with, stub_server
from tests.waiting import DEADLINE_S, until

HEADERS = {"Content_Type": "text/plain", "Kv_Dot": "a.1", "ETag": '"a.1"', "Kv_Stamp": "1.0"}


class Node:
    """A stub with a CA of its own, which serves its name as every value."""

    def __init__(self, name: str, stack: ExitStack, path: Path) -> None:
        authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("127.0.0.1").configure_cert(context)
        self.server = stack.enter_context(stub_server(respond_with(200, name.encode(), **HEADERS), context))
        self.url = self.server.url.replace("http:", "https:")
        self.file = CredentialsFile(path, "app", self.url, name, authority.cert_pem.bytes().decode())

    @property
    def tokens(self) -> set[str]:
        return {str(sent).removeprefix("Bearer ") for _, _, sent in self.server.requests}


def save(file: CredentialsFile) -> Path:
    file.path.write_bytes(file.encode())
    return file.path


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Node]]:
    monkeypatch.setattr(credentials, "RELOAD_INTERVAL_S", 0)
    with ExitStack() as stack:
        yield [Node(name, stack, tmp_path / "app.toml") for name in ("old", "new")]


def test_requests_move_to_the_nodes_of_the_new_file(nodes: list[Node]) -> None:
    old, new = nodes

    async def read_async() -> list[str]:
        async with AsyncClient(credentials_file=save(old.file)) as client:
            before = await client.get("a")
            save(new.file)
            return [before, await client.get("a")]

    assert asyncio.run(read_async()) == ["old", "new"]
    with Client(credentials_file=save(old.file)) as client:
        assert client.get("a") == "old"
        with pickle.loads(pickle.dumps(client)) as copy:
            save(new.file)
            assert client.get("a") == copy.get("a") == "new"
    assert (old.tokens, new.tokens) == ({"old"}, {"new"})


@pytest.mark.parametrize("has_explicit_url", [False, True])
def test_an_open_connection_does_not_outlast_its_ca(nodes: list[Node], has_explicit_url: bool) -> None:
    old, new = nodes
    with Client(old.url if has_explicit_url else None, credentials_file=save(old.file)) as client:
        assert client.get("a") == "old"
        save(new.file if has_explicit_url else new.file._replace(url=old.url))
        with pytest.raises(UnreachableError, match="not trusted"):
            client.get("a")
    assert (old.tokens, new.tokens) == ({"old"}, set())


def test_no_part_of_an_invalid_file_is_used(nodes: list[Node]) -> None:
    old, new = nodes
    invalid = [{"ca": "none"}, {"url": "n 1"}, {"url": "http://n1.invalid"}, {"token": "a b"}, {"order": "x"}]
    contents = [new.file._replace(**change).encode() for change in invalid]
    with Client(credentials_file=save(old.file)) as client:
        for content in (*contents, new.file.encode().partition(b"token =")[0], b""):
            old.file.path.write_bytes(content)
            assert client.get("a") == "old"
        old.file.path.unlink()
        assert client.get("a") == "old"
    assert (old.tokens, new.tokens) == ({"old"}, set())


def test_a_new_token_alone_waits_for_a_denial(nodes: list[Node]) -> None:
    old, _ = nodes
    with Client(credentials_file=save(old.file)) as client:
        save(old.file._replace(token="not-replicated-yet"))
        client.get("a")
    assert old.tokens == {"old"}


def test_a_watch_drops_what_a_removed_node_still_sends(nodes: list[Node]) -> None:
    old, new = nodes
    is_saved = Event()

    def stream(key: str):
        def respond(handler) -> None:
            handler.send_response(200)
            handler.send_header("Kv-Cluster-Id", "c")
            handler.end_headers()
            for _ in range(2):
                handler.wfile.write(json.dumps({"event": "put", "key": key, "token": "t"}).encode() + b"\n")
                is_saved.wait(DEADLINE_S)

        return respond

    old.server.respond, new.server.respond = stream("old"), stream("new")
    account = credentials.ClientCredentials(file=CredentialsFile.read(save(old.file)))
    client = CommandClient(Nodes(old.url, credentials=account))
    with closing(follow(client, "/v1/kv?watch")) as events:
        assert next(events)["key"] == "old"
        save(new.file)
        is_saved.set()
        assert next(events)["key"] == "new"


def test_a_mirror_chooses_its_nodes_again(nodes: list[Node]) -> None:
    old, new = nodes
    cluster = Cluster("--from", None, DEADLINE_S, credentials_file=save(old.file))
    client = CommandClient(cluster.nodes())
    mirror = supervisor.Supervisor(cluster, cluster, ["app/"], Mock(), Mock())
    mirror._sides = [supervisor._Side(cluster, Mock(), client, "c", None, Mock(), Mock())]
    mirror._check_due_s = inf
    mirror.step(Mock())
    save(new.file)
    with pytest.raises(CommandError, match="has changed"):
        mirror.step(Mock())


@pytest.mark.slow
def test_a_keep_alive_moves_to_the_new_nodes(nodes: list[Node]) -> None:
    old, new = nodes
    old.server.respond = new.server.respond = lambda handler: (
        problem("not-found", 404) if handler.command == "GET" else respond_with(204, **HEADERS)
    )(handler)
    with Client(credentials_file=save(old.file)) as client, client.keep_alive("a", "old", ttl=1):
        save(new.file)
        until(lambda: new.tokens, "the keep-alive has moved")
    assert (old.tokens, new.tokens) == ({"old"}, {"new"})
