"""The connection limit follows file descriptors and memory, and the ports share it."""

from collections.abc import Callable

import pytest

from kvgossip.runtime.listeners import connection_limits
from kvgossip.runtime.listeners.connection_limits import ConnectionLimits, EvictionOrder

MIB, GIB = 1 << 20, 1 << 30
STORE_FILES = 512


class FakePort:
    def __init__(self, *, is_idle: bool = False) -> None:
        self.count = self.watch_count = self.handshake_count = 0
        self.is_idle = is_idle

    def evict_idle(self) -> bool:
        self.count -= self.is_idle
        return self.is_idle


class Host:
    def __init__(self, files_max: int, memory_bytes: int | None, *, is_tls: bool = False) -> None:
        self.limits = ConnectionLimits(files_max=files_max, memory_bytes=memory_bytes, is_tls=is_tls)
        self.http, self.redis = FakePort(), FakePort()
        self.other_files, self.resident_bytes = STORE_FILES, 70 * MIB
        for port in (self.http, self.redis):
            self.limits.add_port(port, lambda port=port: port.handshake_count)

    def count_open_files(self) -> int:
        ports = self.http, self.redis
        return self.other_files + sum(port.count + port.watch_count + port.handshake_count for port in ports)

    def connect(self, port: FakePort, count: int = 100_000) -> int:
        """Open connections until one is refused, and return how many were admitted."""
        for admitted in range(count):
            if not self.limits.make_room(port):
                return admitted
            port.count += 1
        return count


MakeHost = Callable[..., Host]


@pytest.fixture
def make_host(monkeypatch: pytest.MonkeyPatch) -> MakeHost:
    def make(files_max: int, memory_bytes: int | None, *, is_tls: bool = False) -> Host:
        host = Host(files_max, memory_bytes, is_tls=is_tls)
        monkeypatch.setattr(connection_limits, "count_open_files", host.count_open_files)
        monkeypatch.setattr(connection_limits, "resident_bytes", lambda: host.resident_bytes)
        return host

    return make


@pytest.mark.parametrize(
    ("files_max", "memory_bytes", "is_tls", "expected"),
    [
        (256, 8 * GIB, False, 1_000),
        (1_024, 8 * GIB, False, 1_000),
        (4_096, 8 * GIB, False, 2_096),
        (12_000, 8 * GIB, False, 10_000),
        (12_000, None, True, 10_000),
        (65_536, 64 * MIB, False, 1_000),
        (65_536, 256 * MIB, False, 3_640),
        (65_536, 256 * MIB, True, 1_000),
        (65_536, 512 * MIB, False, 10_922),
        (65_536, GIB, True, 4_778),
        (65_536, 2 * GIB, True, 10_240),
    ],
)
def test_the_limit_follows_the_host(
    make_host: MakeHost, files_max: int, memory_bytes: int | None, is_tls: bool, expected: int
) -> None:
    host = make_host(files_max, memory_bytes, is_tls=is_tls)
    assert host.limits.connections_max == expected
    assert host.limits.watches_max == max(64, files_max - 2_000)
    host.http.count = expected - 5
    assert host.connect(host.http) == 5
    assert host.connect(host.redis) == 1_000


def test_watches_and_connections_together_leave_files_for_the_store(make_host: MakeHost) -> None:
    host = make_host(5_000, 8 * GIB)
    host.http.watch_count = 1_500
    assert host.connect(host.http) == 1_500
    host.http.count, host.http.watch_count = 0, host.limits.watches_max
    assert host.connect(host.http) == 1_000


def test_subscribers_displace_idle_connections_of_the_other_port(make_host: MakeHost) -> None:
    host = make_host(6_000, 8 * GIB)
    assert host.connect(host.http) == 4_000
    host.redis.watch_count = 1_000
    assert host.connect(host.redis) == 0, "the store's files are not given away"
    host.http.is_idle = True
    assert host.connect(host.redis, 500) == 500
    assert host.http.count == 3_500


def test_ports_that_compete_end_with_equal_shares(make_host: MakeHost) -> None:
    host = make_host(6_000, 8 * GIB)
    host.connect(host.http)
    host.http.is_idle = True
    assert host.connect(host.redis) == host.http.count == 2_000


def test_files_of_an_embedding_application_are_respected(make_host: MakeHost) -> None:
    host = make_host(8_000, 8 * GIB)
    host.other_files = 5_000
    assert host.connect(host.http) == 2_000


def test_connections_stop_growing_while_memory_is_scarce(make_host: MakeHost) -> None:
    host = make_host(65_536, GIB)
    host.resident_bytes = 800 * MIB
    assert host.connect(host.http) == 1_000
    host.resident_bytes = 700 * MIB
    assert host.connect(host.http, 10) == 10


def test_handshakes_may_wait_for_the_room_that_is_left(make_host: MakeHost) -> None:
    host = make_host(6_000, 8 * GIB, is_tls=True)
    host.http.handshake_count = 4_999
    assert host.limits.has_room()
    host.http.handshake_count = 5_000
    assert not host.limits.has_room()


def test_eviction_takes_the_longest_idle_and_scans_once_per_idle_time() -> None:
    used_s = {"busy": 0.0, "old": 1.0, "reused": 2.0, "closed": 3.0, "young": 4.0, "new": 9.5}
    scans: list[None] = []
    order = EvictionOrder[str](lambda: scans.append(None) or used_s, used_s.__getitem__)

    def evict(now_s: float) -> set[str]:
        before = set(used_s)
        order.evict(lambda name: name != "busy" and used_s.pop(name) > 0, now_s=now_s, idle_s_min=1.0)
        return before - set(used_s)

    assert evict(10.0) == {"old"}
    used_s["reused"] = 10.0
    del used_s["closed"]
    order.discard("closed")
    assert [evict(10.1) for _ in range(3)] == [{"young"}, set(), set()]
    assert [evict(10.5), evict(10.9)] == [{"new"}, set()]
    assert len(scans) == 1
    assert evict(11.0) == {"reused"}
