"""The content type of a file, by the end of its name: the same on every machine.

``mimetypes.guess_type`` also goes by the tables of the machine, and calls most configuration files binary. A
browser would save those in place of showing them.
"""

from functools import cache
from mimetypes import MimeTypes
from pathlib import PurePath

PLAIN = "text/plain"
_TEXT_EXTENSIONS = frozenset(
    {
        *("bash", "cfg", "cnf", "conf", "config", "env", "gitignore", "hcl", "ini", "list", "lock", "log"),
        *("pem", "properties", "rules", "service", "sh", "sql", "tf", "tmpl", "toml", "txt", "yaml", "yml"),
    }
)
"""Text that has no type of its own which every browser shows."""
_TEXT_FILES = frozenset({"dockerfile", "makefile"})
_TYPE_OVERRIDES = {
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
    file_name = PurePath(name).name.lower()
    stem, dot, extension = file_name.rpartition(".")
    is_text = (extension in _TEXT_EXTENSIONS if dot else file_name in _TEXT_FILES) or stem.startswith(".env")
    content_type = (
        PLAIN if is_text else _TYPE_OVERRIDES.get(dot + extension) or _builtin_types().get(dot + extension)
    )
    return f"{PLAIN}; charset=utf-8" if content_type == PLAIN and is_utf_8(body) else content_type


@cache
def _builtin_types() -> dict[str, str]:
    """The table that Python comes with, without those of the machine."""
    return MimeTypes().types_map[True]


def is_utf_8(body: bytes) -> bool:
    try:
        body.decode()
    except UnicodeDecodeError:
        return False
    return True
