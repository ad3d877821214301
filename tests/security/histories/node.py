"""One node's real account classes, on a stand-in for the replica, the engine and the network."""

from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from kvgossip.config import FEATURES
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.health import HealthProblem
from kvgossip.model.member import AccountMode, SuspensionCause
from kvgossip.model.permissions import Permission
from kvgossip.replica.interface.effects import LedgerMessage
from kvgossip.replica.interface.results import Rejected, RejectReason, WriteOutcomes
from kvgossip.service.errors import OperationError
from tests.security.accounts import token
from tests.security.histories.product import (
    ADMISSION,
    LEDGER,
    PERMISSION,
    ROWS,
    RUNTIME,
    SERVICE,
    SYNC,
    TOKENS,
)

if TYPE_CHECKING:
    from tests.security.histories.machine import Machine

WAIT_S, TICK_S, LATE_S = 4.0, 1.0, 1.0
"""A link that opens at ``LATE_S`` misses the time that a command has for catching up."""
_FORMER, _FOREIGN = 1, 2
"""The replica IDs of a peer that began in the same cluster, and of one that began in another."""
_ABSENT = 3
_DISK_PROBLEMS = {"free": None, "full": HealthProblem.DISK_FULL, "failing": HealthProblem.DISK_FAILED}
_REJECTED = Rejected(RejectReason.DISK_FAILED, "the disk has refused the write")
_PERMISSION = Permission.parse(PERMISSION)
_TOKEN_OF = {token(each).split()[1]: each for each in TOKENS}
_PERMIT = SimpleNamespace(check=lambda: None, exempt_from_revocation=lambda: None, account_name="admin")


class View(NamedTuple):
    file: str
    rows: frozenset
    """The keys and entries on the disk."""
    known: frozenset
    """The keys of ``rows``, and of the changes that are only in memory."""
    mode: AccountMode
    cause: SuspensionCause
    digest: int
    cluster: int
    phase: str
    """Of the bootstrap: ``seeking``, ``copying``, ``restoring`` or ``complete``."""
    disk: str
    """``free``, ``full`` (it admits what it admits besides deletes) or ``failing`` (no commit succeeds)."""
    is_open: bool
    is_suspended: bool
    """As clients see it, whereas ``mode`` is what the peers see."""
    quarantined: frozenset
    has_administrator: bool
    accepted: frozenset
    """``(token, account, has the permission)`` for each token that authenticates."""
    listed: frozenset
    """``(token, account)`` for each token that the ledger lists as valid."""
    hidden: tuple
    """The remaining state, so that no two states that may come to accept different things count as one."""


class Record(NamedTuple):
    """What membership tells a node about a peer."""

    mode: AccountMode = AccountMode.UNKNOWN
    digest: int = 0
    is_complete: bool = True
    is_foreign: bool = False


class Link(NamedTuple):
    view: View | None
    """The member, unless it is unreachable."""
    opens: str = "now"
    """``now``, ``late``, or ``acks`` as if the account had too many changes for one request."""


class Response(NamedTuple):
    exit_code: int
    key: bytes | None
    """The key of the change that the command planned, whether or not it was stored."""
    planned_in: View | None
    peers: tuple[View | None, ...]


class Node:
    """The public methods up to ``view`` are the inputs. The others are called by the product."""

    is_ready, is_unready = True, False
    abandoned_writes = SimpleNamespace(is_settling=False)

    def __init__(self, machine: Machine) -> None:
        self._machine, self._modules = machine, machine.product.modules
        self.replica = self.admission = self.bootstrap = self.local_member = self
        self.rows = self.convergence_checks = self
        self._peers: list[SimpleNamespace] = []
        self._links: list[Link] = []
        self._sent: list[tuple[int, object]] = []
        self._synced: set[int] = set()
        """By default, the last sync with a peer predates everything that this node knows about it."""
        self._now_s = 0.0

    def start(self, file: str, cluster: int, origin: str = "", rows: frozenset = frozenset()) -> None:
        self._file, self._cluster, self._rows, self._disk = file, cluster, rows, "free"
        self._phase = {"": "complete", "new": "seeking", "restore": "restoring"}[origin]
        self.account_mode = AccountMode.UNKNOWN
        self.suspension_cause = SuspensionCause.BACKUP if origin == "restore" else SuspensionCause.NONE
        self.restart()

    def resume(self, file: str, cluster: int, rows: frozenset, disk: str) -> None:
        """Start with the data directory of a node in ``CLUSTER``."""
        self._file, self._cluster, self._rows, self._disk, self._phase = (
            file,
            cluster,
            rows,
            disk,
            "complete",
        )
        self.account_mode, self.suspension_cause = AccountMode.CLUSTER, SuspensionCause.NONE
        self.restart()

    def restart(self) -> None:
        if not self.account_mode.is_replicated:
            self.account_mode = AccountMode.UNKNOWN
        path = Path(self._file) if self._file else None
        self.settings = SimpleNamespace(accounts=path, secret_file="secret", node="node")
        self._digest, self._peers = 0, [_status(_FORMER, Record(), "down")]
        self.accounts = self._modules[RUNTIME].NodeAccounts(self.settings, lambda event, fields: None)
        self.accounts.attach(self, self, has_lost_rows=False)
        self.ledger_sync = self._modules[SYNC].LedgerSync(self.accounts, self, self)
        self._peers = []
        self._poll()

    def edit_file(self, file: str) -> None:
        self._file, self.accounts.authenticator._path = file, Path(file)
        _advance(self.accounts.authenticator._reload())
        self._poll()

    def set_disk(self, disk: str) -> None:
        self._disk = disk
        self._poll()

    def give_up(self) -> None:
        """Stop looking for survivors after a restore."""
        if self.is_restoring:
            self._phase = "complete"
            self._poll()

    def adopt(self, cluster: int) -> None:
        self._cluster, self._peers = cluster, [_status(_FORMER, Record(), "down")]
        self._phase = "restoring" if self.is_restoring else "copying"
        self.on_committed([])
        self._peers = []
        self._poll()

    def greet(self) -> None:
        """Receive a Hello that requires accounts."""
        self._phase = "copying" if self.is_waiting_for_seeds else self._phase
        if not self.account_mode.is_replicated:
            self.account_mode = AccountMode.SUSPENDED
            self.on_accounts_required()

    def receive(self, rows: frozenset) -> None:
        if self._disk == "failing":
            self.on_unstored(sorted(rows))
        else:
            is_urgent = self._modules[ADMISSION].is_urgent_entry
            self._commit(frozenset(row for row in rows if self._disk == "free" or is_urgent(*row)))

    def receive_from(self, peer: Record, rows: frozenset) -> None:
        self._peers = [_status(_FOREIGN, peer, "alive")]
        self.receive(rows)
        self._poll()
        self._peers = []

    def see(self, peer: Record, synced_rows: frozenset | None, asked: View | None = None) -> None:
        """See a live peer, optionally sync with it and ask about the quarantine, and lose contact."""
        replica = _FOREIGN if peer.is_foreign else _FORMER
        self._peers = [_status(replica, peer, "alive")]
        self._poll()
        if synced_rows is not None:
            self.receive(synced_rows - self._rows)
            if asked is not None:
                self._links, self._sent = [Link(asked)] * 2, []
                _advance(self.ledger_sync.run(), sleep_count=1)
                self._deliver()
                self._links = []
            if synced_rows <= self._rows:
                self._synced = {replica}
                self._phase = "complete" if peer.is_complete or self.is_restoring else self._phase
            self._poll()
        self._peers, self._synced = [], set()
        self._forget_answers()

    def ask_members(self, peers: tuple[View, ...]) -> None:
        """Ask ``peers`` about the quarantine, and then again if they have sent revocations."""
        self._connect(tuple(map(Link, peers)))
        for _ in range(2):
            _advance(self.ledger_sync.run(), sleep_count=len(peers))
            self._deliver()
        self._connect(())
        self._forget_answers()

    def compare(self, peer: View) -> None:
        """Be connected to ``peer`` for a while without anti-entropy, which a failing disk stops."""
        self._connect((Link(peer),))
        self._poll()
        self._deliver()
        self._connect(())

    def answer(self, ask: object) -> object:
        self.on_ledger_message(LedgerMessage("peer", _FORMER, ask))
        _, told = self._sent.pop()
        self._poll()
        return told

    def confirm(self) -> bool:
        self.give_up()
        try:
            self._modules[SERVICE].check_replicated(self)
        except OperationError:
            return False
        self.accounts.confirm()
        return True

    def command(self, fields: tuple, links: tuple[Link, ...]) -> Response:
        """Run ``edit_account`` to its end. Nothing crosses a link unless the product asks for it."""
        self.give_up()
        self._connect(links)
        ledger, plan, planned = self.accounts.ledger, self.accounts.ledger.plan, []

        def record_plan(*arguments: object) -> object:
            if change := plan(*arguments):
                planned.append(
                    (self.accounts.rows.write_for(change, "admin", self.cluster_id).key, self.view())
                )
            return change

        ledger.plan = record_plan
        edit, wait_s = self._modules[LEDGER].Edit(**dict(fields)), WAIT_S * any(each.view for each in links)
        exit_code = self._finish(self._modules[SERVICE].edit_account(self, edit, _PERMIT, wait_s))
        del ledger.plan
        response = Response(
            exit_code, *(planned or [(None, None)])[0], tuple(each.view for each in self._links)
        )
        self._connect(())
        self._poll()
        return response

    def view(self) -> View:
        accounts, authenticator, modes = self.accounts, self.accounts.authenticator, self.accounts._modes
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
        held = [self._modules[ROWS].write_of(body).key for body in accounts.rows.unstored.values()]
        return View(
            self._file,
            self._rows,
            frozenset([*(key for key, _ in self._rows), *held]),
            self.account_mode,
            self.suspension_cause,
            self._digest,
            self._cluster,
            self._phase,
            self._disk,
            is_open=not accounts.is_required,
            is_suspended=accounts.mode is AccountMode.SUSPENDED,
            quarantined=frozenset(accounts.quarantine.changes),
            has_administrator=bool(authenticator.authenticate_cached("Bearer admin", "client")),
            accepted=accepted,
            listed=listed,
            hidden=(states, modes.trust, _merge_state(modes)),
        )

    # -- the event loop and the network

    def _poll(self) -> None:
        if self._disk == "failing":
            self.on_unstored(())  # some commit has failed
        _advance(self.ledger_sync.run(), sleep_count=1)
        _advance(self.accounts.run())

    def _forget_answers(self) -> None:
        """The next step uses the same replica IDs for other nodes."""
        self.accounts.quarantine._answered.clear()
        self._poll()

    def _finish(self, command: Coroutine) -> int:
        """Return the exit code of ``command``."""
        try:
            while True:
                self._machine.product.now_s = self._now_s
                command.send(None)
                self._deliver()
                _advance(self.ledger_sync.run(), sleep_count=1)
                self._now_s += TICK_S
        except StopIteration as stop:
            return 7 if stop.value else 0
        except OperationError:
            return 1

    def _connect(self, links: tuple[Link, ...]) -> None:
        self._links, self._sent, self._synced, self._now_s, self._peers = list(links), [], set(), 0.0, []
        self.ledger_sync.can_ask = lambda _: all(link.opens != "acks" for link in links)
        for replica, (view, _) in enumerate(links, 1):
            record, state = (Record(view.mode, view.digest), "alive") if view else (Record(), "suspect")
            self._peers.append(_status(replica, record, state))

    def _deliver(self) -> None:
        sent, self._sent = self._sent, []
        for replica, ask in sent:
            link = self._links[replica - 1]
            if link.view and (link.opens != "late" or self._now_s >= LATE_S):
                told = self._call_peer(replica, "answer", replace(ask, number=0))
                told = replace(told, number=ask.number, members=())
                self.on_ledger_message(LedgerMessage(replica, replica, told))

    def _call_peer(self, replica: int, *step: object) -> object:
        link = self._links[replica - 1]
        view, reply = self._machine.call(link.view, *step)
        self._links[replica - 1] = link._replace(view=view)
        self._machine.product.now_s = self._now_s  # the peer has replayed its own commands
        return reply

    # -- the replica and the engine

    cluster_id = property(lambda self: bytes([self._cluster]))
    is_waiting_for_seeds = property(lambda self: self._phase == "seeking")
    is_restoring = property(lambda self: self._phase == "restoring")
    is_incomplete = property(lambda self: self._phase in ("copying", "restoring"))
    why_incomplete = property(lambda self: "is incomplete" if self.is_incomplete else None)
    remedy = None
    peers = SimpleNamespace(
        cluster_check=SimpleNamespace(outdated_peers=SimpleNamespace(report=lambda _: []))
    )
    health_problem = property(lambda self: _DISK_PROBLEMS[self._disk])

    def now(self) -> SimpleNamespace:
        return SimpleNamespace(monotonic_ms=0)

    def members(self, now: object) -> list:
        # No step forgets a member, so a quarantine also waits for those that this step does not show.
        absent = [_ABSENT] if self.accounts.quarantine and len(self._peers) < 2 else []
        local = _status(0, Record(self.account_mode, self._digest), "alive")
        return [local, *self._peers, *(_status(replica, Record(), "down") for replica in absent)]

    def synchronized_since(self, since_ms: int) -> set[int]:
        return self._synced if since_ms >= 0 else {_FORMER, _FOREIGN}

    def scan_bytes(self, start: bytes, end: bytes, **limits: int) -> list:
        return sorted(row for row in self._rows if start <= row[0] < end)[:2]

    def set_accounts(self, mode: AccountMode, digest: int, cause: SuspensionCause) -> None:
        self.account_mode, self._digest, self.suspension_cause = mode, digest, cause

    def send(self, address: int, message: object) -> None:
        self._sent.append((address, message))

    def refresh(self) -> None:
        for replica, (view, _) in enumerate(self._links, 1):
            if view and self._disk != "failing":
                self.receive(view.rows - self._rows)
                self._synced |= {replica} if view.rows <= self._rows else set()

    async def find_copies(self, dot: Dot, **limits: object) -> SimpleNamespace:
        rows, acks = frozenset(row for row in self._rows if _dot_of(row[0]) == dot), []
        for replica in (replica for replica, link in enumerate(self._links, 1) if link.view):
            self._call_peer(replica, "receive", rows)
            acks.append(
                SimpleNamespace(replica=replica, has_write=rows <= self._links[replica - 1].view.rows)
            )
        return SimpleNamespace(members=acks)

    def put_rejection(self) -> Rejected | None:
        return None if self._disk == "free" else _REJECTED

    def write(self, writes: list, reply) -> None:
        is_urgent = self._modules[ADMISSION].is_urgent_change
        is_admitted = self._disk == "free" or all(is_urgent(each.key, each.value.body) for each in writes)
        if is_admitted and self._disk != "failing":
            entries = {each.key: LwwRegister(_dot_of(each.key), 1, each.value) for each in writes}
            self._commit(frozenset((key, encode_entry(entry)) for key, entry in entries.items()))
            reply(WriteOutcomes(()))
        else:
            reply(_REJECTED)

    def subscribe_to_commits(self, subscriber) -> None:
        self.on_committed = subscriber

    def _commit(self, rows: frozenset) -> None:
        self._rows |= rows
        self.on_committed([SimpleNamespace(key=key, data=data) for key, data in sorted(rows)])


def _dot_of(key: bytes) -> Dot:
    return Dot(1, 1 + int(key[-10:], 16))


def _status(replica: int, record: Record, state: str) -> SimpleNamespace:
    member = SimpleNamespace(
        replica=replica, peer=replica, name=f"n{replica}", zone="", tags=(), health_problems=()
    )
    member.features, member.account_mode, member.accounts_digest = FEATURES, record.mode, record.digest
    return SimpleNamespace(member=member, state=state, replaced_by=None, heard_ms_ago=None)


def _merge_state(modes: object) -> tuple | None:
    if modes.is_settled:
        return None
    kept = frozenset((name, account.tokens, *account.permissions) for name, account in modes._kept.items())
    return frozenset(modes._former_members), kept, modes._has_foreign_rows


def _advance(work: Coroutine, sleep_count: int = 0) -> None:
    """Run a coroutine until it ends, or has slept ``sleep_count`` times and sleeps again."""
    with suppress(StopIteration):
        for _ in range(1 + sleep_count):
            work.send(None)
    work.close()
