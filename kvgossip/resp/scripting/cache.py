"""Scripts, and the node's cache of them by SHA-1 digest.

The cache is neither stored nor replicated. A client that gets ``NOSCRIPT`` sends the source again.
"""

from collections import OrderedDict
from hashlib import sha1
from typing import NamedTuple

from kvgossip.resp.replies import CommandError, format_argument

CACHE_BYTES_MAX = 8 << 20
_ENTRY_BYTES = 512
_SHEBANG_BYTES_MAX = 1_024
_FLAGS = (b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")
"""The flags that Redis knows. Only the first has an effect here."""


class Script(NamedTuple):
    sha: bytes
    source: bytes
    is_read_only: bool

    @classmethod
    def parse(cls, source: bytes) -> Script:
        """Read the optional first line, such as ``#!lua flags=no-writes``. The Lua code is not checked."""
        flags = _shebang_flags(source) if source.startswith(b"#!") else []
        return cls(sha1_hex(source), source, is_read_only=b"no-writes" in flags)


class ScriptCache:
    """An LRU cache that evicts the scripts of EVAL before any that SCRIPT LOAD has added."""

    def __init__(self) -> None:
        self._evaluated: OrderedDict[bytes, Script] = OrderedDict()
        self._loaded: OrderedDict[bytes, Script] = OrderedDict()
        self._size = 0

    def __len__(self) -> int:
        return len(self._evaluated) + len(self._loaded)

    def get(self, sha: bytes) -> Script | None:
        for scripts in (self._loaded, self._evaluated):
            if sha in scripts:
                scripts.move_to_end(sha)
                return scripts[sha]
        return None

    def add(self, script: Script, *, is_loaded: bool) -> None:
        if script.sha in self._loaded:
            return
        if self._evaluated.pop(script.sha, None) is None:
            self._size += len(script.source) + _ENTRY_BYTES
        while self._size > CACHE_BYTES_MAX:
            _, evicted = (self._evaluated or self._loaded).popitem(last=False)
            self._size -= len(evicted.source) + _ENTRY_BYTES
        scripts = self._loaded if is_loaded else self._evaluated
        scripts[script.sha] = script


def sha1_hex(data: bytes) -> bytes:
    return sha1(data, usedforsecurity=False).hexdigest().encode()


def _shebang_flags(source: bytes) -> list[bytes]:
    line, newline, _ = source[:_SHEBANG_BYTES_MAX].partition(b"\n")
    if not newline:
        raise CommandError("ERR Invalid script shebang")
    engine, *options = line.split()
    if engine != b"#!lua":
        raise CommandError(f"ERR Could not find scripting engine '{format_argument(engine[2:])}'")
    flags: list[bytes] = []
    for option in options:
        if not option.startswith(b"flags="):
            raise CommandError(f"ERR Unknown lua shebang option: {format_argument(option)}")
        flags += option.removeprefix(b"flags=").split(b",")
    for flag in flags:
        if flag and flag not in _FLAGS:
            raise CommandError(f"ERR Unexpected flag in script shebang: {format_argument(flag)}")
    return flags
