"""``kvgossip serve`` raises its limit on open files as far as the system allows."""

import resource

import pytest

from kvgossip.cli.host.serve import OPEN_FILES_MAX, _raise_file_limit
from kvgossip.runtime import memory_limit


@pytest.mark.parametrize("error", [ValueError, PermissionError])
@pytest.mark.parametrize(("allowed", "expected"), [(1 << 20, OPEN_FILES_MAX), (10_240, 10_240), (0, 256)])
def test_a_refused_limit_is_retried_with_a_lower_one(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception], allowed: int, expected: int
) -> None:
    monkeypatch.setattr(memory_limit, "read_memory_limit", lambda: 8 << 30)
    limits = [256, resource.RLIM_INFINITY]

    def setrlimit(_: int, wanted: tuple[int, int]) -> None:
        if wanted[0] > allowed:
            raise error
        limits[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", setrlimit)
    _raise_file_limit()
    assert limits == [expected, resource.RLIM_INFINITY]


@pytest.mark.parametrize(
    ("soft", "hard", "memory_bytes", "expected"),
    [
        (1_024, 524_288, 8 << 30, 65_536),
        (1_024, 524_288, 1 << 30, 32_768),
        (1_024, 524_288, 256 << 20, 16_384),
        (1_024, 524_288, None, 16_384),
        (1_024, 4_096, 8 << 30, 4_096),
        (1 << 20, 1 << 20, 256 << 20, 1 << 20),
    ],
)
def test_the_limit_follows_the_memory_and_is_never_lowered(
    monkeypatch: pytest.MonkeyPatch, soft: int, hard: int, memory_bytes: int | None, expected: int
) -> None:
    limits = [(soft, hard)]
    monkeypatch.setattr(memory_limit, "read_memory_limit", lambda: memory_bytes)
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", lambda _, wanted: limits.append(wanted))
    _raise_file_limit()
    assert limits[-1] == (expected, hard)
