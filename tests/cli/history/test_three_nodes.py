"""A prefix delete and a partition are undone on three node processes with disks."""

import json
from collections.abc import Iterator
from random import Random

import pytest

from kvgossip import Client
from kvgossip.client import listings
from kvgossip.client.http.urls import FLAG
from kvgossip.lab.local_cluster import LocalCluster
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.client import Client as CommandClient
from tests.cli.commands import RunWithOutput, cells
from tests.client.timestamps import moment
from tests.waiting import DEADLINE_S

KEY_COUNT = 3_000
"""Enough for a revert to take several pages."""
TYPES = (
    "text/plain",
    "application/json",
    "application/octet-stream",
    "image/png",
    "text/html; charset=latin-1",
)


@pytest.fixture
def urls() -> Iterator[list[str]]:
    with LocalCluster(3, flags=["--allow-faults"]) as cluster:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        yield [node.url for node in cluster.nodes]


def fill(url: str) -> None:
    random = Random(0)
    with Client(url, timeout=DEADLINE_S) as kv:
        for start in range(0, KEY_COUNT, 1_000):
            batch = kv.batch()
            for index in range(start, start + 1_000):
                size = 20_000 if index % 500 == 0 else random.randrange(200)
                value = random.randbytes(size) if index % 3 else "ü\n" * (size // 3)
                ttl = random.choice([None, random.uniform(3_600, 86_400)])
                batch.set(f"config/{index}", value, type=random.choice(TYPES), ttl=ttl)
            batch.run()


def contents(url: str) -> dict[str, list[object]]:
    """The bytes, content type and expiry time of every key."""
    client = CommandClient(url)
    items = list(client.iterate(listings.items("kv", "config/", values=FLAG)))
    client.close()
    return {item["key"]: [*map(item.get, ("value", "value_base64", "type", "expires_ms"))] for item in items}


def isolate(url: str, names: list[str]) -> None:
    client = CommandClient(url)
    body = json.dumps({"drop_to": names, "drop_from": names}).encode()
    client.request("POST", "/v1/faults", body=body).check(200)
    client.close()


@pytest.mark.slow
def test_a_prefix_delete_and_a_lost_write_are_undone(urls: list[str], run: RunWithOutput) -> None:
    def succeed(node: int, *argv: str) -> str:
        code, out, err = run(*argv, "--url", urls[node])
        assert code == ExitCode.OK, (argv, out, err)
        return out

    def converge() -> None:
        succeed(0, "check", "--members", "3", "--wait", "2m")

    converge()
    fill(urls[0])
    before = contents(urls[0])
    assert len(before) == KEY_COUNT
    succeed(0, "history", "--keep", "30d", "--prefix", "config/")
    converge()
    to = moment().isoformat()
    assert succeed(1, "delete", "--prefix", "config/", "--yes") == f"deleted {KEY_COUNT:,} keys\n"
    report = succeed(2, "revert", "--prefix", "config/", "--to", to, "--yes")
    assert report.endswith(f": restored {KEY_COUNT:,} keys\n")
    converge()
    assert all(contents(url) == before for url in urls)

    isolate(urls[2], ["n1", "n2"])
    lost = "db3.internal\n" + "port = 5432\n" * 10
    succeed(2, "set", "config/1", lost)
    moment()
    succeed(0, "set", "config/1", "db2.internal")
    assert succeed(2, "get", "config/1") == lost, "the partition has an effect"
    isolate(urls[2], [])
    converge()
    assert succeed(2, "get", "config/1") == "db2.internal"
    table, _, value = succeed(1, "history", "--prefix", "config/", "--conflicts").partition("\n\n")
    ((_, _, node, key, _, version, state),) = cells(table)[1:]
    assert (node, key, state) == ("n3", "config/1", "lost to a concurrent write")
    assert [line.strip() for line in value.splitlines()[1:]] == lost.splitlines()
    succeed(1, "revert", key, "--to", version)
    converge()
    assert all(succeed(node, "get", key) == lost for node in range(3))
