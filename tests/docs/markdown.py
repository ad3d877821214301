"""Extracts sections, code blocks, tables and links from Markdown for the documentation tests."""

import re
from itertools import pairwise
from pathlib import Path
from textwrap import dedent

ROOT = Path(__file__).parents[2]

_CELL_BORDER = re.compile(r"(?<!\\)\|")
_LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
_FENCE = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)


def read(name: str) -> str:
    return (ROOT / name).read_text()


def section(page: str, title: str) -> str:
    """The text below a heading, down to the next one of its level or above."""
    found = re.search(rf"^(#+) {re.escape(title)}$", page, re.MULTILINE)
    assert found, f"no heading {title!r}"
    end = re.search(rf"^#{{1,{len(found[1])}}} ", page[found.end() :], re.MULTILINE)
    return page[found.end() :][: end.start() if end else None]


def blocks(text: str, *languages: str) -> list[str]:
    """The fenced blocks in one of these languages."""
    return [dedent(block) for language, block in _BLOCK.findall(text) if language in languages]


def scripts(text: str) -> list[str]:
    """The blocks of commands that a reader pastes."""
    return blocks(text, "sh")


def steps(text: str) -> list[tuple[str, str]]:
    """Each script that a ``text`` block follows, together with the response that this block shows."""
    return [
        (script, shown)
        for (language, script), (next_language, shown) in pairwise(_BLOCK.findall(text))
        if (language, next_language) == ("sh", "text")
    ]


def is_shown(output: str, shown: str) -> bool:
    """True if ``shown`` is all of ``output``, apart from spacing. ``…`` stands for any text, or none."""
    parts = (re.escape(" ".join(part.split())) for part in shown.split("…"))
    return re.fullmatch(".*".join(parts), " ".join(output.split())) is not None


def rows(text: str) -> list[list[str]]:
    """The cells of every table row in ``text``, headers and rulers left out."""
    found: list[list[str]] = []
    lines = text.splitlines()
    for index, line in enumerate(lines):
        is_header = index + 1 < len(lines) and lines[index + 1].startswith("|--")
        if line.startswith("|") and not line.startswith("|--") and not is_header:
            found.append([cell.strip() for cell in _CELL_BORDER.split(line.strip().strip("|"))])
    return found


def links(page: str) -> list[str]:
    return _LINK.findall(_FENCE.sub("", page))


def anchors(page: str) -> set[str]:
    """The fragments of a page's headings, as GitHub makes them, and its explicit anchors."""
    headings = re.findall(r"^#+ (.+)$", _FENCE.sub("", page), re.MULTILINE)
    explicit = set(re.findall(r'<a id="([\w-]+)">', page))
    return explicit | {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
