"""Relative paths keep their meaning when the application changes its working directory."""

import asyncio
from math import inf
from pathlib import Path

import pytest

from kvgossip import AsyncClient, Node
from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.runtime.settings import Settings
from tests.waiting import until_async


@pytest.fixture
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty directory below the working directory."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "elsewhere").mkdir()
    return tmp_path / "elsewhere"


def test_a_node_keeps_its_data_directory_and_a_follower_its_file(
    elsewhere: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        node = Node(data_dir="data", peer_listen="127.0.0.1:0")
        async with node:
            following = node.follow("", cache_file="cache")
            monkeypatch.chdir(elsewhere)
            await node.set("a", "1")
            async with following:
                pass
        async with node:
            assert await node.get("a") == "1"

    asyncio.run(run())
    assert (elsewhere.parent / "cache").exists()
    assert not list(elsewhere.iterdir())


async def test_paths_refer_to_the_working_directory_at_the_start(
    elsewhere: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(data_dir="data", peer_listen="127.0.0.1:0")
    monkeypatch.chdir(elsewhere)
    async with node:
        assert (elsewhere / "data" / "rows.sqlite").exists()


def test_every_path_becomes_absolute_without_following_links(elsewhere: Path) -> None:
    names = ["data_dir", "secret_file", "accounts", "trace", "tls_ca"]
    names += ["tls_cert", "tls_key", "peer_tls_cert", "peer_tls_key"]
    Path("link").symlink_to(elsewhere)
    settings = Settings(**{name: Path("link", name) for name in names}).with_absolute_paths()
    assert [getattr(settings, name) for name in names] == [Path.cwd() / "link" / name for name in names]


async def test_a_client_finds_its_ca_at_its_first_request(
    elsewhere: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert main(["certs", "tls", "localhost"]) == 0
    (listen,) = free_addresses(1)
    tls = {"tls_cert": Path("tls/localhost.pem"), "tls_key": Path("tls/localhost.key")}
    async with Node(listen=listen, peer_listen="127.0.0.1:0", **tls):
        client = AsyncClient(f"localhost:{listen.rpartition(':')[2]}", ca_file="tls/ca.pem")
        monkeypatch.chdir(elsewhere)
        async with client:
            assert await client.get("a") is None


def test_a_cache_file_yields_to_the_keys_of_another_cluster_before_the_first_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvgossip.client.following.live_mapping.CONFIRM_TIMEOUT_S", 1_000)

    async def cached_keys(cluster: str) -> list[str]:
        async with Node(cluster=cluster, data_dir=tmp_path / cluster, peer_listen="127.0.0.1:0") as node:
            await node.set(cluster, "1")
            async with node.follow(cache_file=tmp_path / "cache", wait=0) as keys:
                cached = list(keys)
                await until_async(lambda: keys.age < inf)
            return cached

    assert [asyncio.run(cached_keys(cluster)) for cluster in ("a", "a", "b")] == [[], ["a"], ["b"]]


@pytest.mark.slow
async def test_a_node_in_the_wrong_directory_does_not_empty_a_cache_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cache = tmp_path / "cache"
    async with Node(data_dir=tmp_path / "right", peer_listen="127.0.0.1:0") as node:
        await node.set("flags/a", 1)
        async with node.follow("flags/", cache_file=cache):
            pass
    content = cache.read_text()
    async with (
        Node(data_dir=tmp_path / "wrong", peer_listen="127.0.0.1:0") as node,
        node.follow("flags/", cache_file=cache) as flags,
    ):
        assert flags.copy() == {"a": 1}
        await until_async(lambda: "keeping the last keys" in caplog.text)
        assert (flags.copy(), cache.read_text()) == ({"a": 1}, content)
        await node.set("flags/b", 2)
        await until_async(lambda: flags.copy() == {"b": 2})
