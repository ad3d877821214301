"""The demo's data set: every ``*.py`` file of the running Python's standard library."""

import sysconfig
from pathlib import Path

from kvgossip.config import KEY_BYTES_MAX, VALUE_BYTES_MAX

_THIRD_PARTY_DIRECTORIES = frozenset({"site-packages", "dist-packages"})


def find_corpus() -> tuple[dict[str, Path], list[Path]]:
    """Return the files keyed by relative path, and those that exceed the key or value limits."""
    root = Path(sysconfig.get_path("stdlib"))
    files: dict[str, Path] = {}
    skipped: list[Path] = []
    for path in sorted(root.rglob("*.py")):
        if not path.is_file() or _THIRD_PARTY_DIRECTORIES.intersection(path.relative_to(root).parts):
            continue
        key = path.relative_to(root).as_posix()
        if _is_storable(key, path):
            files[key] = path
        else:
            skipped.append(path)
    return files, skipped


def _is_storable(key: str, path: Path) -> bool:
    try:
        return len(key.encode()) <= KEY_BYTES_MAX and path.stat().st_size <= VALUE_BYTES_MAX
    except UnicodeEncodeError:
        return False
