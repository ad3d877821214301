"""One node's real ``NodeAccounts``, ``Ledger`` and ``Authenticator``, as a memoized state machine.

The three modules are loaded again from their source, so that a mutant needs no subprocess. The copies get a
stand-in for the replica, the engine, the event loop and the file system. A ``View`` identifies a node's
state. To apply an input to it, the inputs that first led to that view are replayed on a new node.
"""

import asyncio
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace, coroutine
from typing import NamedTuple
from unittest.mock import patch

import kvgossip.runtime.accounts  # noqa: F401 (its imports must be loaded before ``sys.modules`` is patched)
from kvgossip.config import ACCOUNTS_SINCE
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.member import AccountMode
from kvgossip.model.permissions import Permission
from kvgossip.security.auth.accounts_file import parse_accounts
from kvgossip.sim.world.mutant import PACKAGE, Mutant
from tests.security.accounts import token

LEDGER, AUTHENTICATOR = "security/auth/ledger.py", "security/auth/authenticator.py"
RUNTIME = "runtime/accounts.py"
PERMISSION = "write app/"
_PERMISSION = Permission.parse(PERMISSION)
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


class View(NamedTuple):
    file: str
    rows: frozenset
    mode: AccountMode
    is_open: bool
    accepted: frozenset
    """``(token, account, has the permission)`` for each token that authenticates."""
    listed: frozenset
    """``(token, account)`` for each token that the ledger lists as valid."""
    hidden: tuple
    """The remaining state, so that no two states with different futures count as one."""


class Machine:
    def __init__(self, mutant: Mutant | None = None) -> None:
        self.modules = _load_modules(mutant)
        self._inputs: dict[View, tuple] = {}
        self.apply = cache(self._apply)

    @property
    def view_count(self) -> int:
        return len(self._inputs)

    def _apply(self, view: View | None, *step: object) -> View:
        """Return the view after a call of the ``_Node`` method that ``step`` names, with its arguments."""
        inputs = (step,) if step[0] == "start" else (*self._inputs[view], step)
        node = _Node(self.modules)
        for method, *arguments in inputs:
            getattr(node, method)(*arguments)
        result = node.view()
        self._inputs.setdefault(result, inputs)
        return result


class _Node:
    """Feeds inputs to ``NodeAccounts``, and serves as its replica and engine."""

    why_incomplete, cluster_id = None, b""
    is_incomplete = is_bootstrapping = is_waiting_for_seeds = False

    def __init__(self, modules: dict[str, ModuleType]) -> None:
        self._modules = modules
        self._peers: list[SimpleNamespace] = []
        self._synced_ms = -1
        """By default, the last sync with the peer predates everything that this node knows about it."""

    def start(self, file: str, rows: frozenset, stored_mode: AccountMode) -> None:
        self._file, self._rows, self.account_mode = file, set(rows), stored_mode
        settings = SimpleNamespace(accounts=Path(file) if file else None, secret_file="secret", node="node")
        self._accounts = self._modules[RUNTIME].NodeAccounts(settings, lambda event, fields: None)
        self._accounts.attach(self, self, has_lost_rows=False)

    def edit_file(self, file: str) -> None:
        self._file, self._accounts.authenticator._path = file, Path(file)
        _advance(self._accounts.authenticator._reload())
        self._poll()

    def greet(self) -> None:
        """Receive a Hello that requires accounts."""
        if not self.account_mode.is_replicated:
            self.account_mode = AccountMode.SUSPENDED
            self.on_accounts_required()

    def receive(self, rows: frozenset) -> None:
        self._rows |= rows
        self.on_committed([SimpleNamespace(key=key, data=data) for key, data in sorted(rows)])

    def see(self, mode: AccountMode, synced_rows: frozenset | None) -> None:
        """See a live peer in ``mode``, optionally sync with it, and lose contact again."""
        member = SimpleNamespace(replica=1, name="peer", account_mode=mode, features=ACCOUNTS_SINCE, tags=())
        member.accounts_digest = 0
        self._peers = [SimpleNamespace(member=member, state="alive", replaced_by=None)]
        self._poll()
        if synced_rows is not None:
            self.receive(synced_rows - self._rows)
            self._synced_ms = 1
        self._poll()
        self._peers, self._synced_ms = [], -1
        self._poll()

    def confirm(self) -> None:
        self._accounts.confirm()

    def edit(self, fields: tuple) -> None:
        ledger = self._modules[LEDGER]
        with suppress(ledger.EditError):
            change = self._accounts.ledger.plan(
                ledger.Edit(**dict(fields)), self._accounts.authenticator.file
            )
            if change is not None:
                self.write([self._accounts.rows.write_for(change, "admin")], None)

    def view(self) -> View:
        accounts, authenticator = self._accounts, self._accounts.authenticator
        logins = [(each, authenticator.authenticate_cached(f"Bearer {each}", "client")) for each in TOKENS]
        accepted = frozenset(
            (each, login.name, authenticator.is_allowed(login, _PERMISSION))
            for each, login in logins
            if login
        )
        listed = frozenset(
            (_TOKEN_OF[hashed], account.name)
            for account in accounts.ledger.accounts.values()
            for hashed in account.tokens
            if hashed in _TOKEN_OF
        )
        states = frozenset(
            (name, state.length, state.serial, frozenset(state.lines.items()), *state.live_lines())
            for name, state in accounts.ledger._states.items()
        )
        rows, is_open = frozenset(self._rows), not accounts.is_required
        return View(self._file, rows, self.account_mode, is_open, accepted, listed, (accounts._trust, states))

    def _poll(self) -> None:
        _advance(self._accounts.run())

    # -- the replica and the engine

    def members(self, now: object) -> list:
        return [None, *self._peers]

    def synchronized_since(self, since_ms: int) -> set[int]:
        return {1} if self._synced_ms > since_ms else set()

    def scan_bytes(self, start: bytes, end: bytes, **limits: int) -> list:
        return sorted(row for row in self._rows if start <= row[0] < end)[:2]

    def set_accounts(self, mode: AccountMode, digest: int) -> None:
        self.account_mode = mode

    def refresh(self) -> None:
        pass

    def write(self, writes: list, reply: object) -> None:
        rows = ((write.key, encode_entry(LwwRegister(Dot(1, 1), 1, write.value))) for write in writes)
        self.receive(frozenset(rows))


_TOKEN_OF = {token(each).split()[1]: each for each in TOKENS}


@cache
def _read_file(path: Path) -> dict:
    lines = ["account admin", token("admin"), "write", "operate"]
    end = ["replicate"] if path.name.endswith(REPLICATE) else []
    for name, (secret, permission) in FILES[path.name.removesuffix(REPLICATE)].items():
        (end if name == "rescue" else lines).extend((f"account {name}", token(secret), permission))
    return parse_accounts("\n".join(lines + end), path)


def _advance(work) -> None:
    """Run a coroutine until it ends or sleeps."""
    with suppress(StopIteration):
        work.send(None)
    work.close()


@coroutine
def _sleep(delay_s: float = 0.0):
    yield


async def _call(function, *arguments):
    return function(*arguments)


class _Event(asyncio.Event):
    async def wait(self) -> None:
        if not self.is_set():
            await _sleep()


@cache
def _compile(path: str, mutant: Mutant | None):
    return compile(mutant.source() if mutant else (PACKAGE / path).read_text(), path, "exec")


def _load_modules(mutant: Mutant | None) -> dict[str, ModuleType]:
    modules = {}
    with patch.dict(sys.modules):
        for path in (LEDGER, AUTHENTICATOR, RUNTIME):
            name = "kvgossip." + path.removesuffix(".py").replace("/", ".")
            module = modules[path] = sys.modules[name] = ModuleType(name)
            exec(_compile(path, mutant if mutant and mutant.path == path else None), vars(module))
    loop = SimpleNamespace(Lock=asyncio.Lock, Event=_Event, sleep=_sleep, to_thread=_call)
    vars(modules[AUTHENTICATOR]).update(
        asyncio=loop, read_accounts=lambda path, previous=None: _read_file(path), WatchedFiles=list
    )
    vars(modules[RUNTIME]).update(
        asyncio=loop,
        await_reply=lambda begin: _call(begin, None),
        read_now=lambda: SimpleNamespace(monotonic_ms=0),
    )
    return modules
