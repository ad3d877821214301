"""Decides which accounts a node accepts, from its file and the replicated ledger, and publishes its mode.

A node's ``AccountMode`` moves as follows::

    from          to          when
    OPEN, FILE    SUSPENDED   a peer's Hello requires accounts, or a row of the ledger arrives
    FILE          CLUSTER     its file says ``replicate``, and nothing blocks opting in
    SUSPENDED     CLUSTER     it has all the data of a member in ``CLUSTER``, or an operator confirms
    CLUSTER       SUSPENDED   a row is lost or unreadable, because it may be a revocation
    CLUSTER       SUSPENDED   it adopts another cluster's identity, and its ledger only has copies of files

The last two modes are stored, but are not part of a backup. A restored node therefore starts in
``SUSPENDED``, and so does every node that copies its data from restored nodes alone. The last transition
keeps a node that lost its data, and opted in again from its old file, from passing for a survivor.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence

from kvgossip.config import ACCOUNTS_SINCE
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import AccountMode
from kvgossip.node.interface.results import Rejected, WriteOutcomes
from kvgossip.node.replica import Replica
from kvgossip.runtime.client_writes import await_reply
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.ledger_rows import LedgerRows, other_members
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.security.auth.accounts_file import AccountsError
from kvgossip.security.auth.authenticator import Authenticator, ReportEvent
from kvgossip.security.auth.ledger import Accounts, Ledger, Trust, copy_of, is_administrator
from kvgossip.store.interface import RowChange

POLL_S = 0.1
INLINE_DIGEST_MAX = 500
"""The digest of more accounts than this is computed in a thread, and published a moment after the change."""
SUSPENDED_REASON = (
    "accepts no replicated account until it has synced with a member that does, because it may lack a"
    " revocation"
)
DAMAGED_REASON = "accepts no replicated account, because it cannot read a stored change to one"


class NodeAccounts:
    """Call ``attach`` before the node meets any peer or client."""

    def __init__(self, settings: Settings, report: ReportEvent) -> None:
        """Raises ``SettingsError`` if the accounts file cannot be used."""
        self.ledger = Ledger()
        self.rows = LedgerRows(self.ledger, settings.node)
        self.edit_lock = asyncio.Lock()
        """Held from planning a change until it is in the ledger."""
        self._settings = settings
        self._report = report
        self._trust = Trust.FILE
        self._required_hooks: list[Callable[[], None]] = []
        self._has_work = asyncio.Event()
        self._trusted_since_ms: dict[ReplicaId, int] = {}
        """When each member was first seen in ``CLUSTER``. An earlier sync with it proves nothing."""
        self._digest = 0
        self._logged_problem: str | None = None
        self._write_failure: str | None = None
        try:
            self.authenticator = Authenticator(settings.accounts, report, resolve=self._resolve)
        except AccountsError as error:
            raise SettingsError(str(error)) from None
        self.is_required = settings.accounts is not None

    def attach(self, replica: Replica, engine: Engine, *, has_lost_rows: bool) -> None:
        self._replica, self._engine = replica, engine
        mode, self._cluster_id = replica.account_mode, replica.cluster_id
        has_rows = self.rows.load(self._replica)
        if mode is AccountMode.CLUSTER and not has_lost_rows and not self.rows.is_damaged:
            self.confirm()
        elif has_rows or mode.is_replicated:
            self._suspend()
        else:
            self._enter(AccountMode.FILE if self.is_required else AccountMode.OPEN)
        engine.on_committed = self._handle_committed
        # A node that learns of the ledger from a Hello has missed the opt-in, so its file may be stale.
        engine.on_accounts_required = self._suspend
        self.authenticator.on_reload = self._handle_reload

    @property
    def mode(self) -> AccountMode:
        return self._replica.account_mode

    @property
    def problem(self) -> str | None:
        """Why this node does not use replicated accounts although it should, to follow "the node"."""
        if self.mode is AccountMode.SUSPENDED:
            return DAMAGED_REASON if self.rows.is_damaged else SUSPENDED_REASON
        blocker = self._opt_in_blocker() or self._write_failure if self._wants_opt_in else None
        return None if blocker is None else f"cannot start to replicate its accounts, because {blocker}"

    def on_required(self, hook: Callable[[], None]) -> None:
        """Call ``hook`` if this node stops serving anonymous clients."""
        self._required_hooks.append(hook)

    def confirm(self) -> None:
        """Accept the ledger as current."""
        if self.rows.is_damaged:
            self.rows.load(self._replica)
        self._trust, self.rows.is_damaged = Trust.LEDGER, False
        self._enter(AccountMode.CLUSTER)

    async def run(self) -> None:
        """Opt in, or end a suspension, as soon as that is possible. Runs until canceled."""
        while True:
            await self._has_work.wait()
            await self._publish_digest()
            if self.mode is AccountMode.SUSPENDED:
                self._confirm_if_synced()
            elif not self._wants_opt_in:
                self._has_work.clear()
            elif self._opt_in_blocker() is None:
                await self._opt_in()
            problem = self.problem
            if problem is not None and problem != self._logged_problem:
                self._report("accounts-waiting", {"reason": f"this node {problem}"})
            self._logged_problem = problem
            await asyncio.sleep(POLL_S)

    # -- the mode

    def _resolve(self, file: Accounts) -> Accounts:
        return self.ledger.resolve(file, self._trust)

    def _enter(self, mode: AccountMode) -> None:
        """Enforce the current accounts, and publish ``mode``."""
        self.authenticator.refresh()
        if len(self.authenticator.accounts.definitions) <= INLINE_DIGEST_MAX:
            self._digest = self.authenticator.accounts.digest
        self._engine.set_accounts(mode, self._digest)
        self._has_work.set()
        if mode.is_replicated and not self.is_required:
            self.is_required = True
            for hook in self._required_hooks:
                hook()

    def _suspend(self) -> None:
        self._trust, self._trusted_since_ms = Trust.NONE, {}
        self._enter(AccountMode.SUSPENDED)

    async def _publish_digest(self) -> None:
        """Return once the digest of the current accounts is published."""
        while len(self.authenticator.accounts.definitions) > INLINE_DIGEST_MAX:
            await asyncio.sleep(POLL_S)  # acknowledgments go first
            active = self.authenticator.accounts
            self._digest = await asyncio.to_thread(getattr, active, "digest")
            self._engine.set_accounts(self.mode, self._digest)
            if active is self.authenticator.accounts:
                return

    def _handle_reload(self, changed_names: Iterable[str]) -> None:
        self._enter(self.mode)
        if ignored := ", ".join(name for name in changed_names if name in self.ledger):
            reason = (
                "these accounts are replicated, so the file has no effect: use kvgossip account --cluster"
            )
            self._report("accounts-ignored", {"accounts": ignored, "reason": reason})

    def _confirm_if_synced(self) -> None:
        now_ms = read_now().monotonic_ms
        trusted = [
            status.member.replica
            for status in other_members(self._replica)
            if status.member.account_mode is AccountMode.CLUSTER and status.state == "alive"
        ]
        since_ms = {replica: self._trusted_since_ms.get(replica, now_ms) for replica in trusted}
        self._trusted_since_ms = since_ms
        if any(replica in self._replica.synchronized_since(since_ms[replica]) for replica in trusted):
            if self.rows.is_damaged:  # the sync may have repaired the row
                self.rows.load(self._replica)
                self._suspend()
            else:
                self.confirm()
        elif trusted and not self._replica.is_incomplete:  # a bootstrap has its own schedule
            self._engine.refresh()

    # -- opting in

    @property
    def _wants_opt_in(self) -> bool:
        return not self.ledger and any(account.is_replicated for account in self.authenticator.file.values())

    def _opt_in_blocker(self) -> str | None:
        file = self.authenticator.file
        if self._settings.secret_file is None:
            return "the cluster has no secret, so anyone who joins could change them: set --secret-file"
        if not any(account.is_replicated and is_administrator(account) for account in file.values()):
            return "no account above the line `replicate` has both --write and --operate"
        if self._replica.why_incomplete is not None:
            return f"it {self._replica.why_incomplete}"
        if self._replica.is_bootstrapping or self._replica.is_waiting_for_seeds:
            return "it does not know its members yet"
        for status in other_members(self._replica):
            member = status.member
            if member.features < ACCOUNTS_SINCE:
                return (
                    f"{member.name} runs kvgossip {member.software}, which enforces no revocation and might"
                    " be open: upgrade it"
                )
            if status.state != "alive" or member.account_mode is AccountMode.UNKNOWN:
                return f"{member.name} is unreachable: start it, or run kvgossip forget"
            # A file that has missed a revocation must not spread to all nodes.
            if (
                member.account_mode is AccountMode.FILE
                and member.accounts_digest != self.authenticator.accounts.digest
            ):
                return f"{member.name} has different accounts: give all nodes the same file first"
        return None

    async def _opt_in(self) -> None:
        """Copy the file into the ledger. After a crash in between, the empty ledger causes another try."""
        self.confirm()
        copied = [account for account in self.authenticator.file.values() if account.is_replicated]
        writes = [self.rows.write_for(copy_of(account), author="") for account in copied]
        result = await await_reply(lambda reply: self._engine.write(writes, reply))
        outcomes = result.per_change if isinstance(result, WriteOutcomes) else [result]
        self._write_failure = next((each.detail for each in outcomes if isinstance(each, Rejected)), None)

    # -- the rows

    def _handle_committed(self, changes: Sequence[RowChange]) -> None:
        if self._cluster_id != self._replica.cluster_id:
            self._cluster_id = self._replica.cluster_id
            if self.mode is AccountMode.CLUSTER and not self.ledger.is_edited:
                self._suspend()
        merged = self.rows.receive(changes)
        if merged is None:
            return
        if self.rows.is_damaged:
            self._suspend()
        else:
            self._enter(max(self.mode, AccountMode.SUSPENDED))
        for change in merged:
            fields = {"change": change.describe(), "author": change.author, "origin": change.node}
            self._report("account-edited", {"account": change.name, **fields})
