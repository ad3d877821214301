"""Crash images of an offline operation: copies of its directory from before each change to a file name."""

import os
from collections.abc import Callable
from pathlib import Path
from shutil import copytree

import pytest

from kvgossip.store.sqlite.store import SqliteStore

STEPS = (
    *((os, name) for name in ("mkdir", "rename", "unlink", "rmdir", "fsync")),
    *((SqliteStore, name) for name in ("insert", "fold", "close")),
)


def crash_images(path: Path, operation: Callable[[], object]) -> list[Path]:
    """Run ``operation``, and return a copy of ``path`` for each different state in which a step finds it."""
    images: list[Path] = []
    previous, is_copying = None, False

    def before(step: Callable[..., object]) -> Callable[..., object]:
        def take_image(*arguments: object, **keywords: object) -> object:
            nonlocal previous, is_copying
            if not is_copying and path.exists() and (state := read_files(path)) != previous:
                previous, is_copying = state, True
                images.append(copytree(path, path.with_name(f"{path.name}-image-{len(images)}")))
                is_copying = False
            return step(*arguments, **keywords)

        return take_image

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in STEPS:
            patch.setattr(owner, name, before(getattr(owner, name)))
        operation()
    return images


def read_files(path: Path) -> dict[str, bytes | None]:
    """Return the content of everything below ``path``, which is None for a directory."""
    return {str(f.relative_to(path)): None if f.is_dir() else f.read_bytes() for f in path.rglob("*")}
