"""The content type of a file, by the end of its name: the same on every machine.

``mimetypes.guess_type`` also goes by the tables of the machine, and calls most configuration files binary. A
browser would save those in place of showing them.
"""

from functools import cache
from mimetypes import MimeTypes
from pathlib import PurePath

PLAIN = "text/plain"
_TEXTS = frozenset(
    {
        *("bash", "cfg", "cnf", "conf", "config", "env", "gitignore", "hcl", "ini", "list", "lock", "log"),
        *("pem", "properties", "rules", "service", "sh", "sql", "tf", "tmpl", "toml", "txt", "yaml", "yml"),
    }
)
"""Text that has no type of its own which every browser shows."""
_TEXT_FILES = frozenset({"dockerfile", "makefile"})
_OTHERS = {
    ".gz": "application/gzip",
    ".js": "text/javascript",
    ".md": "text/markdown",
    ".mjs": "text/javascript",
    ".tgz": "application/gzip",
    ".webp": "image/webp",
    ".woff": "font/woff",
    ".woff2": "font/woff2",
}
"""What releases of Python disagree on, or do not know."""


def type_of_file(name: str, body: bytes) -> str | None:
    """The type of a file called ``name``; None if it is not known."""
    last = PurePath(name).name.lower()
    start, dot, ending = last.rpartition(".")
    is_text = (ending in _TEXTS if dot else last in _TEXT_FILES) or start.startswith(".env")
    found = PLAIN if is_text else _OTHERS.get(dot + ending) or _known_to_python().get(dot + ending)
    return f"{PLAIN}; charset=utf-8" if found == PLAIN and is_utf_8(body) else found


@cache
def _known_to_python() -> dict[str, str]:
    """The table that Python comes with, without those of the machine."""
    return MimeTypes().types_map[True]


def is_utf_8(body: bytes) -> bool:
    try:
        body.decode()
    except UnicodeDecodeError:
        return False
    return True
