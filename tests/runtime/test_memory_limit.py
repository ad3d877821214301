"""The memory limit is found in both versions of cgroups, and the node's memory use follows it."""

import asyncio
import os
import subprocess
import sys
import weakref
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip import Node
from kvgossip.config import Tuning
from kvgossip.runtime import startup
from kvgossip.runtime.disk.disk_writer import StoreWriter
from kvgossip.runtime.memory_limit import choose_sizes, read_memory_limit
from kvgossip.store.sqlite import opening
from kvgossip.store.sqlite.store import SqliteStore
from tests.api.server import disk_node, serving
from tests.waiting import DEADLINE_S

MIB = 1 << 20
V1, V2 = "cgroup cgroup rw,memory", "cgroup2 cgroup2 rw"
V1_LIMIT, V1_NONE = "memory.limit_in_bytes", "9223372036854771712"


def set_physical_pages(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """Let ``sysconf`` report that many pages of 4 KiB. -1 means that the number is unknown."""
    values, sysconf = {"SC_PHYS_PAGES": count, "SC_PAGE_SIZE": 4_096}, os.sysconf
    monkeypatch.setattr(os, "sysconf", lambda name: values.get(name) or sysconf(name))


@pytest.mark.parametrize(
    ("group", "root", "system", "files", "limit"),
    [
        ("0::/", "/", V2, {"memory.max": "500\n"}, 500),
        ("0::/a/b", "/", V2, {"a/b/memory.max": "max\n", "a/memory.max": "500\n"}, 500),
        ("0::/a/b", "/", V2, {"a/b/memory.max": "300", "a/memory.max": "500"}, 300),
        ("0::/a", "/", V2, {"a/memory.max": "max", "other/memory.max": "1"}, None),
        ("4:memory:/docker/c", "/docker/c", V1, {V1_LIMIT: "500"}, 500),
        ("4:memory:/a:b\n1:cpu:/c\n0::/", "/", V1, {f"a:b/{V1_LIMIT}": "500", f"c/{V1_LIMIT}": "1"}, 500),
        ("4:memory:/", "/", V1, {V1_LIMIT: V1_NONE}, None),
        ("4:memory:/a", "/other", V1, {V1_LIMIT: "500"}, None),
    ],
)
def test_lowest_limit_of_a_cgroup_and_its_ancestors_applies(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    group: str,
    root: str,
    system: str,
    files: dict[str, str],
    limit: int | None,
) -> None:
    set_physical_pages(monkeypatch, -1)
    (tmp_path / "cgroup").write_text(f"{group}\n")
    (tmp_path / "mountinfo").write_text(f"30 20 0:26 {root} {tmp_path}/fs rw shared:4 - {system}\n")
    for name, text in files.items():
        (tmp_path / "fs" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "fs" / name).write_text(text)
    assert read_memory_limit(tmp_path) == limit


@pytest.mark.parametrize(
    ("cgroup_mib", "sysconf_mib", "meminfo_mib", "limit_mib"),
    [
        (None, 256, None, 256),
        (512, 256, 256, 256),
        (128, 256, 256, 128),
        (None, 4_096, 256, 256),
        (None, 256, 0, 256),
    ],
)
def test_physical_memory_is_a_limit_too(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    cgroup_mib: int | None,
    sysconf_mib: int,
    meminfo_mib: int | None,
    limit_mib: int,
) -> None:
    set_physical_pages(monkeypatch, sysconf_mib * MIB // 4_096)
    process = tmp_path / "self"
    process.mkdir()
    if cgroup_mib is not None:
        (process / "cgroup").write_text("0::/\n")
        (process / "mountinfo").write_text(f"30 20 0:26 / {tmp_path} rw - {V2}\n")
        (tmp_path / "memory.max").write_text(f"{cgroup_mib * MIB}")
    if meminfo_mib is not None:
        (tmp_path / "meminfo").write_text(f"MemTotal:  {meminfo_mib << 10} kB\nMemFree:  1 kB\n")
    assert read_memory_limit(process) == limit_mib * MIB


def record_cache_sizes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that gets the cache size of each store that is opened."""
    sizes: list[int] = []

    def open_store(*arguments, cache_bytes: int, **options) -> SqliteStore:
        sizes.append(cache_bytes)
        return SqliteStore(*arguments, cache_bytes=cache_bytes, **options)

    monkeypatch.setattr(opening, "SqliteStore", open_store)
    return sizes


def test_an_embedded_node_fits_a_small_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = record_cache_sizes(monkeypatch)
    set_physical_pages(monkeypatch, 160 * MIB // 4_096)

    async def start() -> None:
        async with Node(data_dir=tmp_path / "data", peer_listen="127.0.0.1:0"):
            assert sizes == [20 * MIB]

    asyncio.run(start())


@pytest.mark.parametrize(
    ("limit", "sizes"),
    [(None, (128, 256, 64)), (1 << 40, (128, 256, 64)), (256 * MIB, (32, 32, 16)), (MIB, (8, 8, 4))],
)
def test_sizes_follow_the_limit(limit: int | None, sizes: tuple[int, ...]) -> None:
    assert choose_sizes(Tuning(), limit) == tuple(size * MIB for size in sizes)


def test_a_setting_overrides_the_limit() -> None:
    assert choose_sizes(
        Tuning(block_cache_bytes=1 << 30, stream_bytes_max=5, read_cache_bytes=1), 256 * MIB
    ) == (1 << 30, 5, 1)


def test_block_cache_size_is_derived_from_the_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = record_cache_sizes(monkeypatch)
    monkeypatch.setattr(startup, "read_memory_limit", lambda: 160 * MIB)
    with serving(disk_node(tmp_path / "data")):
        assert sizes == [20 * MIB]


def test_the_idle_writer_thread_keeps_no_batch():
    class FakeBatch:
        needs_prepare = False

    async def commit_and_wait_until_freed():
        store = SimpleNamespace(write=lambda _: None, close=lambda: None)
        writer = StoreWriter(
            store,
            lambda *_: None,
            SimpleNamespace(observe=lambda _: None),
            timeout_s=0,
            on_stalled=lambda: None,
        )
        batch, is_freed = FakeBatch(), asyncio.Event()
        weakref.finalize(batch, asyncio.get_running_loop().call_soon_threadsafe, is_freed.set)
        writer.submit(batch)
        del batch
        try:
            await asyncio.wait_for(is_freed.wait(), DEADLINE_S)
        finally:
            await writer.stop(DEADLINE_S)

    asyncio.run(commit_and_wait_until_freed())


PRINT_RETAINED_BYTES = """
from mmap import PAGESIZE
from kvgossip.runtime.memory_limit import tune_allocator

def resident_bytes():
    return int(open("/proc/self/statm").read().split()[1]) * PAGESIZE

tune_allocator(256 << 20)
before = resident_bytes()
for size in (16 << 20, 14 << 20):
    b"x" * size
print(resident_bytes() - before)
"""


@pytest.mark.slow
@pytest.mark.linux
def test_large_blocks_return_to_the_kernel_under_a_low_limit():
    assert int(subprocess.check_output([sys.executable, "-c", PRINT_RETAINED_BYTES])) < 4 * MIB
