"""Infers a content type from a file extension, with the same result on every host.

``mimetypes.guess_type`` also consults system tables, and treats most configuration files as binary, which a
browser would download instead of displaying.
"""

from functools import cache
from mimetypes import MimeTypes
from pathlib import PurePath

PLAIN = "text/plain"
UTF_8_TEXT = f"{PLAIN}; charset=utf-8"
_TEXT_EXTENSIONS = frozenset(
    {
        *("bash", "cfg", "cnf", "conf", "config", "env", "gitignore", "hcl", "ini", "list", "lock", "log"),
        *("pem", "properties", "rules", "service", "sh", "sql", "tf", "tmpl", "toml", "txt", "yaml", "yml"),
    }
)
"""Text formats without a specific content type that every browser displays."""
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
"""Types that are missing from Python's table or differ between Python releases."""


def type_of_file(name: str, body: bytes) -> str | None:
    """The type of a file called ``name``; None if it is not known."""
    file_name = PurePath(name).name.lower()
    stem, dot, extension = file_name.rpartition(".")
    is_text = (extension in _TEXT_EXTENSIONS if dot else file_name in _TEXT_FILES) or stem.startswith(".env")
    content_type = (
        PLAIN if is_text else _TYPE_OVERRIDES.get(dot + extension) or _builtin_types().get(dot + extension)
    )
    return UTF_8_TEXT if content_type == PLAIN and is_utf_8(body) else content_type


@cache
def _builtin_types() -> dict[str, str]:
    """Return Python's built-in extension table, without the system's additions."""
    return MimeTypes().types_map[True]


def is_utf_8(body: bytes) -> bool:
    try:
        body.decode()
    except UnicodeDecodeError:
        return False
    return True
