"""Loads the modules that decide about accounts again from their source, so that a mutant needs no subprocess.

The copies get a stand-in for the event loop, the clock and the file system.
"""

import asyncio
import sys
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace, coroutine
from unittest.mock import patch

import kvgossip.service.accounts  # noqa: F401 (its imports must be loaded before ``sys.modules`` is patched)
from kvgossip.security.auth.accounts_file import parse_accounts
from kvgossip.service import operations
from tests.security.accounts import token
from tests.simulation.world.mutant import PACKAGE, Mutant

ADMISSION, LEDGER, MODES = "model/ledger_row.py", "security/auth/ledger.py", "security/auth/modes.py"
AUTHENTICATOR, ROWS, RUNTIME = (
    "security/auth/authenticator.py",
    "runtime/accounts/ledger_rows.py",
    "runtime/accounts/enforcement.py",
)
SYNC, CONFIRMATION, SERVICE = (
    "runtime/accounts/ledger_sync.py",
    "service/confirmation.py",
    "service/accounts.py",
)
QUARANTINE = "security/auth/modes.py"
PERMISSION = "write app/"
FILES = {
    "plain": {"app": ("first", PERMISSION)},
    "stale": {"app": ("stale", PERMISSION)},
    "renamed": {"other": ("first", PERMISSION)},
    "rescue": {"app": ("first", PERMISSION), "rescue": ("rescue", PERMISSION)},
}
"""Each account's token and permission. Every file also has an administrator, whom no history changes."""
REPLICATE = "+replicate"
"""The suffix of a file that opts in. The account ``rescue`` stands below that line."""
TOKENS = ("first", "stale", "rescue", *(f"new{number}" for number in range(6)))
_MODULES = (ADMISSION, LEDGER, QUARANTINE, MODES, AUTHENTICATOR, ROWS, RUNTIME, SYNC, CONFIRMATION, SERVICE)


class Product:
    def __init__(self, mutant: Mutant | None) -> None:
        self.now_s = 0.0
        self.modules: dict[str, ModuleType] = {}
        stand_ins = {
            "asyncio": SimpleNamespace(
                Lock=asyncio.Lock, Event=_Event, sleep=_sleep, to_thread=_call, gather=_gather
            ),
            "await_reply": _await_reply,
            "monotonic": lambda: self.now_s,
            "read_now": lambda: SimpleNamespace(monotonic_ms=0),
            "read_accounts": lambda path, previous=None: _read_file(path),
            "MEMBERSHIP_LAG_MS": 0,
            "WatchedFiles": list,
            "operations": SimpleNamespace(write=_write, rejection_error=operations.rejection_error),
        }
        with patch.dict(sys.modules):
            for path in _MODULES:
                name = "kvgossip." + path.removesuffix(".py").replace("/", ".")
                module = self.modules[path] = sys.modules[name] = ModuleType(name)
                exec(_compile(path, mutant if mutant and mutant.path == path else None), vars(module))
                vars(module).update(stand_ins)


@cache
def _compile(path: str, mutant: Mutant | None):
    return compile(mutant.source() if mutant else (PACKAGE / path).read_text(), path, "exec")


@cache
def _read_file(path: Path) -> dict:
    lines = ["account admin", token("admin"), "write", "operate"]
    end = ["replicate"] if path.name.endswith(REPLICATE) else []
    for name, (secret, permission) in FILES[path.name.removesuffix(REPLICATE)].items():
        (end if name == "rescue" else lines).extend((f"account {name}", token(secret), permission))
    return parse_accounts("\n".join(lines + end), path)


@coroutine
def _sleep(delay_s: float = 0.0):
    yield


async def _call(function, *arguments):
    return function(*arguments)


async def _gather(*works) -> list:
    return [await work for work in works]


async def _await_reply(begin) -> object:
    results = []
    begin(results.append)
    return results[0]


async def _write(caller, write) -> None:
    caller.node.write([write], lambda result: None)


class _Event(asyncio.Event):
    async def wait(self) -> None:
        while not self.is_set():
            await _sleep()
