"""Whether a node has joined others: its seeds, what became of each, and whom it has met."""

import asyncio
from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import MemberEvent
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.addresses.seed_status import SeedAnswer, SeedState, SeedStatus, report
from kvgossip.runtime.addresses.seeds import Seeds
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.member_feed import MemberEventKind, MemberFeed
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport.transport import Transport

PENDING_POLL_S = 0.05
OTHER_CLUSTER = (
    "it belongs to another cluster with the same name; remove it from --seeds, or run kvgossip join"
)


class Joining:
    """Hands the seeds on to the replica, and says how they answer. ``attach`` a transport first."""

    def __init__(self, settings: Settings, names: Names, log: Log, member_feed: MemberFeed) -> None:
        self._seeds = Seeds(settings.seeds, names, log.write)
        self._seeds.are_awaited = bool(settings.wait_for_seeds)
        self._pause_s = settings.tuning.seed_interval_ms / 1_000
        self._asked: list[Address] = []
        self._has_met = False
        member_feed.add_hook(MemberEventKind.ALIVE, self._note_met)

    def attach(self, transport: Transport, is_stranger: Callable[[Address], bool]) -> None:
        """Set the transport that reaches the seeds, and who knows whether a node is of another cluster."""
        self._transport = transport
        self._is_stranger = is_stranger

    def addresses(self) -> tuple[Address, ...]:
        """Those of all seeds, as they were last resolved."""
        return self._seeds.addresses()

    def lookups(self) -> list[tuple[str, Sequence[Address], str]]:
        """The name of each seed, the addresses behind it, and why the last look-up found none."""
        return self._seeds.lookups()

    def report(self) -> list[SeedStatus]:
        """The seeds and the nodes that an operator has named, and the last answer of each."""
        lookups = self._seeds.lookups()
        named = [(address, (address,), "") for address in self._asked]
        return report([*lookups, *named], self._last_answer)

    def unreached_seeds(self) -> list[str]:
        """The configured seeds, other than this node, at which no peer has been reached since the start."""
        lookups = self._seeds.lookups()
        return [
            name
            for (name, found, _), status in zip(lookups, report(lookups, self._last_answer), strict=True)
            if status.answer.state is not SeedState.ITSELF
            and not any(self._last_answer(address).was_reached for address in (Address(name), *found))
        ]

    def seed_at(self, address: Address) -> str | None:
        """The seed, or the node that an operator has named, that leads to ``address``; None if none does."""
        if address in self._asked:
            return address
        return next((name for name, found, _ in self.lookups() if address in (name, *found)), None)

    def has_answered(self, address: Address) -> bool:
        """True if a node was reached at ``address`` since this start."""
        return self._transport.last_answer(address).was_reached

    @property
    def has_links(self) -> bool:
        return bool(self._transport.linked())

    def note_asked(self, address: Address) -> None:
        """An operator wants this node's cluster and that of the node at ``address`` to be one."""
        if address not in self._asked and address not in self.addresses():
            self._asked.append(address)

    @property
    def has_joined(self) -> bool:
        """False while this node has seeds, and none takes it in, or while most members refuse it.

        Either it has met no other node since its start, or it has lost all links and a seed refuses it now,
        as after a change of the secret.
        """
        if self.refused_because is not None:
            return False
        seeds = report(self._seeds.lookups(), self._last_answer)
        states = {seed.answer.state for seed in seeds} - {SeedState.ITSELF}
        if SeedState.REFUSED in states and not self._transport.linked():
            return False
        return self._has_met or not states

    @property
    def refused_because(self) -> str | None:
        """Why the members refuse this node, if one reason holds for most of them."""
        return self._transport.refused_because

    async def hand_on_seeds(self, engine: Engine, is_looking: Callable[[], bool]) -> None:
        """Tell the replica of the seeds, each as soon as it is resolved, as long as the node runs.

        ``is_looking``: True while the replica is empty, and waits for its seeds to answer.
        """

        def hand_on() -> None:
            self._seeds.are_awaited &= is_looking()
            engine.handle_seeds([s for s in self._seeds.addresses() if not self._transport.is_own(s)])

        async def report_pending() -> None:
            reported = None
            while is_looking():
                dialled = filter(self._transport.may_answer, self._seeds.addresses())
                pending = [*self._seeds.resolving(), *dialled]
                if pending != reported:
                    reported = pending
                    hand_on()
                    engine.handle_pending_seeds(pending)
                await asyncio.sleep(PENDING_POLL_S)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(report_pending())
            tasks.create_task(self._seeds.keep_resolved(self._pause_s, hand_on))
            while True:
                hand_on()  # meanwhile one may have turned out to be this node itself
                await asyncio.sleep(self._seeds.pause_s(self._pause_s))

    def _last_answer(self, address: Address) -> SeedAnswer:
        answer = self._transport.last_answer(address)
        if answer.state is SeedState.REACHED and self._is_stranger(address):
            return SeedAnswer(SeedState.REFUSED, OTHER_CLUSTER)
        return answer

    def _note_met(self, event: MemberEvent) -> None:
        """Another member is live. That is heard from a peer, so this node belongs to a cluster."""
        self._has_met = True
