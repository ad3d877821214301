"""Durable syncs. These tests stand in for macOS with a fake ``fcntl``."""

import errno
import os
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip import durable_sync
from kvgossip.durable_sync import sync_durably

DESCRIPTOR, F_FULLFSYNC = 7, 51


def fake_platform(monkeypatch: pytest.MonkeyPatch, platform: str, error: int = 0) -> list[tuple[object, ...]]:
    calls: list[tuple[object, ...]] = []

    def fcntl(descriptor: int, command: int) -> None:
        calls.append(("fcntl", descriptor, command))
        if error:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(durable_sync, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setattr(
        durable_sync, "fcntl", SimpleNamespace(fcntl=fcntl, F_FULLFSYNC=F_FULLFSYNC), raising=False
    )
    monkeypatch.setattr(durable_sync, "os", SimpleNamespace(fsync=lambda fd: calls.append(("fsync", fd))))
    return calls


@pytest.mark.parametrize(
    ("platform", "error", "expected"),
    [
        ("linux", 0, [("fsync", DESCRIPTOR)]),
        ("darwin", 0, [("fcntl", DESCRIPTOR, F_FULLFSYNC)]),
        ("darwin", errno.ENOTSUP, [("fcntl", DESCRIPTOR, F_FULLFSYNC), ("fsync", DESCRIPTOR)]),
    ],
)
def test_the_strongest_supported_sync_is_used(
    monkeypatch: pytest.MonkeyPatch, platform: str, error: int, expected: list[tuple[object, ...]]
) -> None:
    calls = fake_platform(monkeypatch, platform, error)
    sync_durably(DESCRIPTOR)
    assert calls == expected


def test_a_failed_flush_is_not_hidden_by_a_weaker_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = fake_platform(monkeypatch, "darwin", errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync_durably(DESCRIPTOR)
    assert calls == [("fcntl", DESCRIPTOR, F_FULLFSYNC)]


def test_no_other_module_syncs_by_itself() -> None:
    module = Path(durable_sync.__file__)
    sources = module.parent.rglob("*.py")
    assert [path for path in sources if re.search(r"\bos\.f(data)?sync\b", path.read_text())] == [module]
