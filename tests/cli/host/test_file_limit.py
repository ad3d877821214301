"""``kvgossip serve`` raises its limit on open files as far as the system allows."""

import resource

import pytest

from kvgossip.cli.host.serve import OPEN_FILES_MAX, _raise_file_limit


@pytest.mark.parametrize("error", [ValueError, PermissionError])
@pytest.mark.parametrize(("allowed", "expected"), [(1 << 20, OPEN_FILES_MAX), (10_240, 10_240), (0, 256)])
def test_a_refused_limit_is_retried_with_a_lower_one(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception], allowed: int, expected: int
) -> None:
    limits = [256, resource.RLIM_INFINITY]

    def setrlimit(_: int, wanted: tuple[int, int]) -> None:
        if wanted[0] > allowed:
            raise error
        limits[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", setrlimit)
    _raise_file_limit()
    assert limits == [expected, resource.RLIM_INFINITY]
