"""Generate the synchronous modules of the client from their ``asyncio`` twins.

    make generate                              # after a change to one of the sources
    python scripts/generate_sync.py --check    # part of ``make gate``

The translation is textual, so it also covers the examples in docstrings. Ruff then sorts the imports and
formats the result. Connections, followers and the operators of collections really differ, so they are
written by hand.
"""

import argparse
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

SOURCES: dict[str, dict[str, str]] = {
    "kvgossip/client/async_client.py": {
        "The ``asyncio`` client. ``Client`` has the same methods for synchronous code.": (
            "The synchronous client. ``AsyncClient`` has the same methods for ``asyncio``."
        ),
        "An ``asyncio`` client for a kvgossip cluster.": (
            "A client for a kvgossip cluster. It is safe to share between threads and forked processes."
        ),
        "        Enter it with ``async with``, which starts the updates.\n\n": "",
        'await kv.maps["site"].set("theme", "dark")': 'kv.maps["site"]["theme"] = "dark"',
    },
    "kvgossip/client/async_handles.py": {
        "Iterable[Any] | AsyncIterable[Any]": "Iterable[Any]",
        "[item async for item in operand] if isinstance(operand, AsyncIterable) else operand": "operand",
    },
    "kvgossip/client/following/async_watch_loop.py": {},
    "kvgossip/client/history/async_handle.py": {},
}
"""Each source, with the passages whose synchronous version does not follow from ``RULES``."""

RULES = {
    r"\bAwaitable\[(\w+)\]": r"\1",
    r"\bAsync(?=[A-Z])|\basync_|\basync |\bawait ": "",
    r"\b__a(enter|exit|iter)__\b": r"__\1__",
    r"\bimport asyncio\b": "import time",
    r"\basyncio\.sleep\b": "time.sleep",
}
HEADER = (
    "# Generated from {name} by scripts/generate_sync.py.\n"
    "# Do not edit: change the source, and run `make generate`.\n"
)


def main() -> int:
    parser = argparse.ArgumentParser(description="Generate the synchronous modules of the client.")
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is outdated")
    is_check, has_failed = parser.parse_args().check, False
    for name, passages in SOURCES.items():
        source = ROOT / name
        target = source.with_name(source.name.removeprefix("async_"))
        text = HEADER.format(name=source.name) + tidy(translate(source, passages), target)
        if target.exists() and target.read_text() == text:
            continue
        if is_check:
            has_failed = True
            print(f"{target.relative_to(ROOT)} does not match {source.name}; run `make generate`")
        else:
            target.write_text(text)
    return int(has_failed)


def translate(source: Path, passages: dict[str, str]) -> str:
    """Return the synchronous version of a module. Exits if one of ``passages`` no longer occurs once."""
    text = source.read_text()
    for passage in passages:
        if text.count(passage) != 1:
            sys.exit(f"{source.name} must contain {passage!r} exactly once; update SOURCES in {__file__}")
    parts = re.split(f"({'|'.join(map(re.escape, passages))})", text) if passages else [text]
    return "".join(passages[part] if part in passages else _apply_rules(part) for part in parts)


def tidy(text: str, target: Path) -> str:
    """Sort the imports, simplify the loops that only yield or collect their items, and format the result."""
    for command in (["check", "--fix-only", "--unsafe-fixes", "--select=I,F401,F811,UP028,C416"], ["format"]):
        ruff = [sys.executable, "-m", "ruff", *command, "--quiet", f"--stdin-filename={target}"]
        text = subprocess.run(
            ruff, input=text, stdout=subprocess.PIPE, text=True, check=True, cwd=ROOT
        ).stdout
    return text


def _apply_rules(text: str) -> str:
    for pattern, replacement in RULES.items():
        text = re.sub(pattern, replacement, text)
    return text


if __name__ == "__main__":
    sys.exit(main())
