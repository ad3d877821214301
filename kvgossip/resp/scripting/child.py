"""The entry point of the interpreter process: it limits its own resources and runs ``lua/main.lua``.

    python -I -S child.py DIRECTORY_THAT_CONTAINS_LUPA MEMORY_BYTES

The Lua code reads and writes the pipes itself and is given only strings, so there is no Python object that a
script could obtain. This file imports nothing from kvgossip, which keeps the process small.
"""

import os
import resource
import select
import sys
import threading
from contextlib import suppress
from pathlib import Path

_LIMITS = {
    resource.RLIMIT_CORE: 0,
    resource.RLIMIT_FSIZE: 0,
    resource.RLIMIT_NOFILE: 3,  # the standard streams use these up, so no file or socket can be opened
    resource.RLIMIT_NPROC: 0,
}


def main(lupa_directory: str, memory_bytes: int) -> None:
    sys.path.append(lupa_directory)
    from lupa.lua51 import LuaRuntime

    lua = LuaRuntime(encoding=None, register_eval=False, register_builtins=False, max_memory=memory_bytes)
    preload = lua.eval(
        "function(name, text) package.preload[name] = assert(loadstring(text, '=kvgossip')) end"
    )
    for path in Path(__file__).with_name("lua").glob("*.lua"):
        preload(path.stem.encode(), path.read_bytes())
    random_seed = int.from_bytes(os.urandom(3))
    os.closerange(3, 16)  # a Python that was built without getrandom() keeps /dev/urandom open

    threading.Thread(target=_exit_with_parent, daemon=True).start()
    with suppress(OSError):  # if memory runs out, Linux should kill this process and not the node
        Path("/proc/self/oom_score_adj").write_text("1000")
    with suppress(ValueError):  # Lua's own limit does not count fragmentation; a lower limit may be in force
        resource.setrlimit(resource.RLIMIT_DATA, (2 * memory_bytes, 2 * memory_bytes))
    for kind, limit in _LIMITS.items():
        resource.setrlimit(kind, (limit, limit))
    lua.execute(f"python = nil; math.randomseed({random_seed}); require('main').serve()")


def _exit_with_parent() -> None:
    """Exit as soon as the node's end of the pipe closes, even while a script is in an endless loop."""
    poller = select.poll()
    poller.register(sys.stdin, select.POLLHUP)
    poller.poll()
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
