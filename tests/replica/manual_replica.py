"""A test harness that drives replicas manually: the test controls the disk, network and clock."""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from kvgossip.config import FEATURES, Tuning
from kvgossip.errors import StoreError
from kvgossip.lab.sim.driver import Driver
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Address, Key, Kind, StartNumber, make_key
from kvgossip.replica.interface.effects import Arrived, Done, Event, Notify, Now, Replicated, Send
from kvgossip.replica.interface.results import Result, Ticket, WriteOutcomes, Written
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.replica import NodeProfile, Replica
from kvgossip.replica.writes.committed_rows import RowError
from kvgossip.replica.writes.metadata import META_CLOCK, read_clock
from kvgossip.replica.writes.operations import Change, Write
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import codec, messages
from tests.convergence import Roots

SECRET = ClusterSecret.derive("test", None)
WALL_MS = 1_700_000_000_000


def kv(name: str) -> Key:
    return make_key(Kind.KV, name.encode())


def mv(name: str) -> Key:
    return make_key(Kind.MV, name.encode())


class ManualReplica(Driver):
    """One replica with an in-memory store, and the effects that have not been performed yet."""

    def __init__(
        self,
        name: str = "n1",
        *,
        store: MemoryStore | None = None,
        seeds: Iterable[str] = (),
        tuning: Tuning | None = None,
        start: int = 1,
        wall_ms: int = WALL_MS,
        commit_startup: bool = True,
        lost_rows: bool = False,
        display_name: str = "",
        announces_arrivals: bool = False,
        awaits_silent_seeds: bool = False,
        wait_for_seeds_ms: int = 0,
        zone: str = "",
        tags: tuple[tuple[str, str], ...] = (),
        ms: int = 0,
        delta_dots_min: int | None = None,
        scans_local_ports: bool = False,
        location: str = "",
    ) -> None:
        """``name`` is the host name, and also the node name unless ``display_name`` is given."""
        self.display_name = display_name
        self.address = Address(f"{name}:1")
        self.store = MemoryStore(SECRET.digest_seed) if store is None else store
        self.tuning = tuning
        self.ms = ms
        self.wall_ms = wall_ms
        self.commits: list[CommitBatch] = []
        self.sends: list[Send] = []
        self.results: dict[Ticket, Result | RowError] = {}
        """The results by ticket. The outcome of a single write is unwrapped from its ``WriteOutcomes``."""
        self._single_write_tickets: set[Ticket] = set()
        self.events: list[Event] = []
        self.arrivals: list[Arrived] = []
        self.lags_ms: list[int] = []
        self.open_aliases: dict[Address, Address] = {}
        self.replica = Replica(
            NodeProfile(
                display_name or name,
                self.address,
                f"{name}:2",
                tuple(Address(f"{s}:1") for s in seeds),
                tuning or Tuning(),
                zone=zone,
                tags=tags,
                location=location,
                announces_arrivals=announces_arrivals,
                wait_for_seeds_ms=wait_for_seeds_ms,
                awaits_silent_seeds=awaits_silent_seeds,
                scans_local_ports=scans_local_ports,
                **({} if delta_dots_min is None else {"delta_dots_min": delta_dots_min}),
            ),
            store=self.store,
            secret=SECRET,
            rng=Random(f"{name} {start}"),
            start_number=StartNumber(start),
            now=self.now,
            lost_rows=lost_rows,
        )
        self.perform_effects()
        if commit_startup:
            self.commit()

    @property
    def now(self) -> Now:
        return Now(self.ms, self.wall_ms + self.ms)

    """Move the replica's new effects into ``commits``, ``sends``, ``results`` and ``events``."""

    def send(self, send: Send) -> None:
        self.sends.append(send)

    def begin_commit(self, batch: CommitBatch) -> None:
        self.commits.append(batch)

    def finish(self, done: Done) -> None:
        match done:
            case Done(ticket, WriteOutcomes((result,))) if ticket in self._single_write_tickets:
                self.results[ticket] = result
            case Done(ticket, result):
                self.results[ticket] = result

    def notify(self, notify: Notify) -> None:
        match notify:
            case Notify(Event() as event):
                self.events.append(event)
            case Notify(Arrived() as arrived):
                self.arrivals.append(arrived)
            case Notify(Replicated(lags_ms)):
                self.lags_ms += lags_ms

    def commit(self) -> None:
        """Perform commits until none is pending."""
        while self.commits:
            batch = self.commits.pop(0)
            if batch.needs_prepare:
                self.store.prepare(batch)
            self.store.write(batch)
            self.replica.handle_committed(batch, self.now)
            self.perform_effects()

    def fail_commit(self, error: StoreError) -> None:
        self.replica.handle_commit_failed(self.commits.pop(0), error, self.now)
        self.perform_effects()

    def put(self, key: Key, body: bytes, **kwargs: object) -> Ticket:
        return self.begin(Write(key, Value(body), **kwargs))  # type: ignore[arg-type]

    def delete(self, key: Key, **kwargs: object) -> Ticket:
        return self.begin(Write(key, None, **kwargs))  # type: ignore[arg-type]

    def begin(self, change: Change) -> Ticket:
        """Submit a change without committing it."""
        ticket = self.replica.write([change], self.now)
        self._single_write_tickets.add(ticket)
        self.perform_effects()
        return ticket

    def submit(self, changes: Sequence[Change]) -> Ticket:
        """Submit the changes as one request, without committing them."""
        ticket = self.replica.write(changes, self.now)
        self.perform_effects()
        return ticket

    def apply(self, change: Change) -> Result | RowError:
        ticket = self.begin(change)
        self.commit()
        return self.results[ticket]

    def apply_all(self, changes: Sequence[Change]) -> tuple[Result | RowError, ...]:
        ticket = self.submit(changes)
        self.commit()
        return self.results[ticket].per_change

    def write(self, key: Key, body: bytes | None, **kwargs: object) -> Written:
        """PUT ``body``, or DELETE if it is None, and commit."""
        result = self.apply(Write(key, None if body is None else Value(body), **kwargs))  # type: ignore[arg-type]
        assert isinstance(result, Written), result
        return result

    def receive(self, sender: ManualReplica, message: messages.Message) -> None:
        self.receive_bytes(sender, codec.encode(message))

    def receive_bytes(self, sender: ManualReplica, data: bytes) -> None:
        self.replica.receive(sender.address, data, self.now)
        self.perform_effects()

    def deliver_to(self, receiver: ManualReplica) -> None:
        """Deliver the pending frames for ``receiver``, and lose the others."""
        sends, self.sends = self.sends, []
        for send in sends:
            if send.to == receiver.address:
                receiver.receive_bytes(self, send.data)

    def leave(self, **options: bool) -> Ticket:
        ticket = self.replica.leave(self.now, **options)
        self.perform_effects()
        return ticket

    def request_anti_entropy(self) -> None:
        self.replica.request_anti_entropy(self.now)
        self.perform_effects()

    def announce(self, **changes: object) -> None:
        """Change fields of this node's own member record."""
        table = table_of(self)
        table.set_local_member(replace(table.local_member, **changes))

    def event_names(self, prefix: str = "") -> list[str]:
        return [event.name for event in self.events if event.name.startswith(prefix)]

    def meet(self, other: ManualReplica) -> None:
        """Complete the Hello handshake in both directions."""
        for receiver, sender in ((self, other), (other, self)):
            receiver_id = receiver.replica.local_member.replica_info()
            cluster = receiver.replica.peers.local_cluster.identity
            sender_id = sender.replica.local_member.replica_info()
            receiver.receive(
                sender,
                messages.Hello(
                    sender_id,
                    receiver_id,
                    True,
                    receiver_id.start_number,
                    cluster.id,
                    cluster.digest_seed,
                    features=FEATURES,
                ),
            )
            receiver.take_messages()

    def reach(self, dialed: Address, advertised: Address) -> None:
        """Find a node that advertises another address than the dialed one, as the transport would."""
        self.open_aliases[dialed] = advertised
        self.replica.set_open_aliases(self.open_aliases)
        self.replica.handle_advertised(dialed, advertised)

    def advance(self, ms: int) -> None:
        """Advance the clock by ``ms``, firing each timer at its deadline."""
        end = self.ms + ms
        while (due := self.replica.next_deadline_ms()) is not None and due <= end:
            self.ms = max(self.ms, due)
            self.replica.handle_timer(self.now)
            self.perform_effects()
        self.ms = end

    def idle_ms(self) -> int:
        """Return the time until the replica has work, but at least 1 ms."""
        due_ms = self.replica.next_deadline_ms()
        if self.commits or self.sends or due_ms is None:
            return 1
        return max(1, due_ms - self.ms)

    def take_messages(self) -> list[messages.Message]:
        taken, self.sends = self.sends, []
        return [codec.decode(send.data) for send in taken]

    def bodies(self, key: Key) -> list[bytes]:
        """Return the live values of ``key``, ordered by dot."""
        entry = self.replica.rows.get(key)
        if entry is None:
            return []
        live = entry.live(self.now.wall_ms)
        if live is None:
            return []
        values = [live] if isinstance(live, Value) else [s.value for s in live]
        return [value.body for value in values if value is not None]

    def crash_and_restart(
        self, *, start: int, wall_ms: int | None = None, seeds: Iterable[str] = ()
    ) -> ManualReplica:
        """Return a new replica on the same data directory. Uncommitted writes are lost."""
        name = self.address.split(":")[0]
        wall_ms = self.wall_ms + self.ms if wall_ms is None else wall_ms
        store = self.store.reopen()
        return ManualReplica(
            name,
            store=store,
            seeds=seeds,
            tuning=self.tuning,
            start=start,
            wall_ms=wall_ms,
            display_name=self.display_name,
        )


def new_nodes(count: int, **options: Any) -> list[ManualReplica]:
    """Return n1, n2 and so on. By default, n1 is the seed of the others, and their start numbers differ."""
    return [
        ManualReplica(f"n{number}", **{"seeds": ["n1"] * (number > 1), "start": number, **options})
        for number in range(1, count + 1)
    ]


def start_cluster(count: int, ms: int = 3_000, **options: Any) -> list[ManualReplica]:
    """Return ``new_nodes`` that have run together for ``ms``."""
    nodes = new_nodes(count, **options)
    run(nodes, ms)
    return nodes


def run(
    nodes: list[ManualReplica],
    ms: int,
    *,
    drops: Callable[[Send], bool] = lambda send: False,
    partitioned: Collection[ManualReplica] = (),
    links: Collection[tuple[ManualReplica, ManualReplica]] | None = None,
) -> int:
    """Run the nodes for ``ms`` and return the bytes sent. A frame takes 1 ms, and a commit no time.

    Frames for which ``drops`` returns True are lost, and the nodes in ``partitioned`` cannot reach each
    other. If ``links`` is given, only those pairs can.
    """
    by_address = {node.address: node for node in nodes}
    sent_bytes = 0
    while ms > 0:
        step_ms = min(ms, *(node.idle_ms() for node in nodes))
        ms -= step_ms
        for node in nodes:
            node.advance(step_ms)
            node.commit()
        in_transit = [(node, send) for node in nodes for send in node.sends]
        for node in nodes:
            node.sends = []
        for node, send in in_transit:
            sent_bytes += len(send.data)
            is_partitioned = node in partitioned and by_address.get(send.to) in partitioned
            if links is not None:
                pair = (node, by_address.get(send.to))
                is_partitioned |= pair not in links and pair[::-1] not in links
            if send.to in by_address and not is_partitioned and not drops(send):
                by_address[send.to].receive_bytes(node, send.data)
    return sent_bytes


def as_release_0_1_0(store: MemoryStore) -> MemoryStore:
    """Return ``store`` as release 0.1.0 would have written it: without a GC index or newer metadata."""
    old = store.reopen()
    old._gc_deadlines.clear()
    old._gc_index.clear()
    old.tombstone_count = 0
    clock = read_clock(old.get_meta)
    legacy_records = ("replica", "generation", "stamp", "member/")
    old._meta = {name: data for name, data in old._meta.items() if name.startswith(legacy_records)}
    old._meta[META_CLOCK] = encode_clock(clock)
    return old


def roots(nodes: list[ManualReplica]) -> Roots:
    return Roots((node.address, node.replica) for node in nodes)


def with_tuning(**changes: Any) -> Tuning:
    return Tuning(**changes)


def is_ready(node: ManualReplica) -> bool:
    return not node.replica.bootstrap.is_unready


def run_until(condition: Callable[[], bool], nodes: list[ManualReplica], ms_max: int, **faults: Any) -> int:
    """Run until ``condition`` holds, and return the elapsed milliseconds."""
    for ms in range(ms_max):
        if condition():
            return ms
        run(nodes, 1, **faults)
    raise AssertionError(f"not within {ms_max} ms")


def is_a(*kinds: Any) -> Callable[[Send], bool]:
    """Return a filter for ``run`` that matches these types of message."""
    return lambda send: isinstance(codec.decode(send.data), kinds)


is_gossip = is_a(messages.RumorPush)
is_exchange_open = is_a(messages.ExchangeOpen)
carries_data = is_a(messages.RumorPush, messages.ExchangeOpen)


def counter_values(nodes: list[ManualReplica], name: str) -> list[int]:
    for node in nodes:
        node.replica.check_invariants()
    return [node.replica.status().counters.get(name, 0) for node in nodes]


def table_of(node: ManualReplica) -> MemberTable:
    return node.replica.peers.membership.table


def states(node: ManualReplica) -> dict[str, str]:
    return {status.member.name: status.state for status in node.replica.members(node.now)}


QUIET = with_tuning(exchange_interval_ms=3_600_000)


def inline_entry(node: ManualReplica, key: bytes) -> messages.InlineEntry:
    item = node.replica._components.chunk_server.load(Key(key), 100)
    assert isinstance(item, messages.InlineEntry)
    return item


def write_keys(node: ManualReplica, keys: Iterable[Key], body: bytes | None) -> None:
    node.apply_all([Write(key, None if body is None else Value(body)) for key in keys])


def commit_each(node: ManualReplica, changes: Iterable[Change]) -> None:
    for change in changes:
        node.apply(change)
