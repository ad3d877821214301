"""``bench partition --url`` finds the members that it was not given."""

import asyncio

import pytest

from kvgossip.cli.main import main
from kvgossip.client.nodes.node_url import parse_urls
from kvgossip.lab.partition.member_discovery import candidate_urls, discover_nodes
from kvgossip.lab.partition.node_client import close_all
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.nodes import Nodes
from tests.lab.partition.nodes import RunningCluster, advertise


def test_one_url_leads_to_all_members(cluster: RunningCluster, monkeypatch):
    advertise(cluster.urls, monkeypatch)

    async def discover() -> list[str]:
        nodes = await discover_nodes(Nodes(cluster.urls[1]))
        close_all(nodes)
        return [node.url for node in nodes]

    assert asyncio.run(discover()) == [cluster.urls[index] for index in (1, 0, 2)]


@pytest.mark.parametrize(
    ("first", "api", "expected"),
    [
        ("n1:7700", "127.0.0.1:7712", "http://10.0.0.2:7700 http://n2:7700"),
        ("127.0.0.1:7711", "127.0.0.1:7712", "http://127.0.0.1:7712 http://10.0.0.2:7711"),
        ("https://a:7700", "[fd00::2]:80", "https://[fd00::2]:80 https://10.0.0.2:7700"),
        ("https://a:7700", "http://b:7700", "https://10.0.0.2:7700"),
        ("a:7700", None, "http://10.0.0.2:7700"),
    ],
    ids=["inside Compose", "outside Compose", "TLS and IPv6", "no downgrade", "not advertised"],
)
def test_where_a_member_is_tried(first: str, api: str | None, expected: str) -> None:
    urls = candidate_urls({"name": "n2", "peer": "10.0.0.2:7701", "api": api}, parse_urls(first)[0], "n1")
    assert [url.redacted for url in urls] == expected.split()


def test_a_member_that_cannot_be_reached_is_named(cluster: RunningCluster, capsys, monkeypatch):
    advertise(cluster.urls[:1] * 3, monkeypatch)
    assert main(["bench", "partition", "--url", cluster.urls[0]]) == ExitCode.USAGE
    assert f"n2 ({cluster.urls[0]}" in capsys.readouterr().err
