"""The table of which component is called on which event. ``ComponentHooks`` describes the hooks."""

from collections.abc import Callable
from functools import partial

from kvgossip.replica.component import ComponentHooks, ComponentRegistry
from kvgossip.replica.components import Components
from kvgossip.replica.interface.effects import Now


def build_registry(node: Components) -> ComponentRegistry:
    """Register the hooks of each component, in the order in which they are called."""
    scheduler = node.exchanges.scheduler
    seed_discovery = node.peers.cluster_check.seed_discovery
    # The nodes that were rejected because they belong to another cluster. The timer logs them.
    foreign_nodes = node.peers.cluster_check.foreign_nodes
    collector = node.tombstone_collector
    hooks = (
        ComponentHooks(node.group_commit, stage=node.group_commit.stage_writer),
        ComponentHooks(node.admission, handle_committed=lambda _: node.admission.handle_committed()),
        ComponentHooks(node.horizon_state, stage=node.horizon_state.stage),
        ComponentHooks(node.clock, stage=node.clock.stage),
        ComponentHooks(
            node.peers,
            next_deadline_ms=node.peers.roles.next_deadline_ms,
            handle_timer=node.peers.handle_timer,
            has_work=_reader(node.peer_events, "has_work"),
            react=node.peer_events.react,
            stage=node.peers.stage,
        ),
        ComponentHooks(
            foreign_nodes,
            next_deadline_ms=foreign_nodes.next_deadline_ms,
            handle_timer=_with_monotonic_ms(foreign_nodes.handle_timer),
        ),
        ComponentHooks(
            node.disseminator,
            next_deadline_ms=node.disseminator.next_deadline_ms,
            handle_timer=_with_monotonic_ms(node.disseminator.handle_timer),
            has_work=_reader(node.disseminator, "has_dropped_updates"),
            react=lambda now: node.disseminator.repair_dropped(scheduler, now.monotonic_ms),
        ),
        ComponentHooks(
            node.exchanges,
            next_deadline_ms=node.exchanges.next_deadline_ms,
            handle_timer=node.exchanges.handle_timer,
            is_writer=True,
        ),
        ComponentHooks(
            node.chunk_server,
            next_deadline_ms=node.chunk_server.next_deadline_ms,
            handle_timer=_with_monotonic_ms(node.chunk_server.handle_timer),
        ),
        ComponentHooks(
            node.aggregation,
            next_deadline_ms=node.aggregation.next_deadline_ms,
            handle_timer=_with_monotonic_ms(node.aggregation.handle_timer),
        ),
        ComponentHooks(
            node.writer_id_check,
            next_deadline_ms=node.writer_id_check.next_deadline_ms,
            handle_timer=node.writer_id_check.handle_timer,
        ),
        ComponentHooks(
            collector,
            next_deadline_ms=collector.next_deadline_ms,
            handle_timer=collector.handle_timer,
            # A pass is due after a new horizon, or when garbage arrives that the horizon has passed.
            has_work=lambda: collector.is_pass_due or collector.has_late_rows,
            react=collector.react,
            handle_committed=collector.handle_committed,
            stage=collector.stage,
            is_writer=True,
        ),
        ComponentHooks(
            node.watches,
            next_deadline_ms=node.watches.next_deadline_ms,
            handle_timer=node.watches.handle_timer,
            handle_committed=node.watches.handle_committed,
        ),
        ComponentHooks(
            node.gc_coordinator,
            next_deadline_ms=node.gc_coordinator.next_deadline_ms,
            handle_timer=node.gc_coordinator.handle_timer,
            has_work=_reader(node.gc_coordinator, "has_work"),
            react=node.gc_coordinator.react,
            handle_committed=lambda _: node.gc_coordinator.handle_committed(),
            is_writer=True,
        ),
        ComponentHooks(node.policy_table, handle_committed=node.policy_table.handle_committed),
        ComponentHooks(
            node.history_cleaner,
            next_deadline_ms=node.history_cleaner.next_deadline_ms,
            handle_timer=lambda now: node.history_cleaner.handle_timer(node.clock.corrected(now)),
            has_work=_reader(node.history_cleaner, "has_work"),
            react=node.history_cleaner.react,
            handle_committed=node.history_cleaner.handle_committed,
            is_writer=True,
        ),
        ComponentHooks(
            node.scrubber,
            next_deadline_ms=node.scrubber.next_deadline_ms,
            handle_timer=node.scrubber.handle_timer,
        ),
        ComponentHooks(
            node.merger,
            next_deadline_ms=node.merger.next_deadline_ms,
            handle_timer=lambda now: node.merger.handle_timer(node.clock.corrected(now)),
            is_writer=True,
        ),
        ComponentHooks(
            node.stale_filter,
            has_work=_reader(node.stale_filter, "has_peers_to_sync"),
            react=partial(_sync_with_stale_senders, node),
        ),
        ComponentHooks(
            node.write_acks,
            next_deadline_ms=node.write_acks.next_deadline_ms,
            handle_timer=_with_monotonic_ms(node.write_acks.handle_timer),
            handle_committed=node.write_acks.handle_committed,
        ),
        ComponentHooks(
            node.snapshot_source,
            next_deadline_ms=node.snapshot_source.next_deadline_ms,
            handle_timer=_with_monotonic_ms(node.snapshot_source.handle_timer),
            has_work=node.snapshot_source.has_work,
            react=_with_monotonic_ms(node.snapshot_source.send_blocks),
        ),
        ComponentHooks(
            scheduler,
            has_work=_reader(scheduler, "has_next"),
            react=_with_monotonic_ms(scheduler.handle_progress),
            is_writer=True,
        ),
        ComponentHooks(
            node.bootstrap,
            next_deadline_ms=node.bootstrap.next_deadline_ms,
            react=_with_monotonic_ms(node.bootstrap.advance),
            stage=node.bootstrap.stage_metadata,
        ),
        ComponentHooks(
            node.snapshot_receiver,
            next_deadline_ms=node.snapshot_receiver.next_deadline_ms,
            has_work=node.snapshot_receiver.has_work,
            react=node.snapshot_receiver.react,
        ),
        ComponentHooks(
            node.catch_up,
            next_deadline_ms=node.catch_up.next_deadline_ms,
            has_work=lambda: node.catch_up.cause is not None,
            react=partial(_advance_catch_up, node),
        ),
        ComponentHooks(
            node.freshness, next_deadline_ms=node.freshness.next_deadline_ms, react=node.freshness.advance
        ),
        ComponentHooks(node.clock_polls),
        ComponentHooks(node.row_polls),
        ComponentHooks(
            node.read_quorum,
            next_deadline_ms=node.read_quorum.next_deadline_ms,
            has_work=node.read_quorum.has_work,
            react=_with_monotonic_ms(node.read_quorum.advance),
        ),
        ComponentHooks(node.last_backup, stage=node.last_backup.stage),
        ComponentHooks(seed_discovery, react=node.peers.cluster_check.advance),
        ComponentHooks(
            node.convergence_checks,
            next_deadline_ms=node.convergence_checks.next_deadline_ms,
            has_work=node.convergence_checks.has_work,
            react=_with_monotonic_ms(node.convergence_checks.advance),
        ),
        ComponentHooks(
            node.graceful_leave,
            next_deadline_ms=node.graceful_leave.next_deadline_ms,
            has_work=_reader(node.graceful_leave, "is_active"),
            react=_with_monotonic_ms(node.graceful_leave.advance),
        ),
    )
    return ComponentRegistry(hooks)


def _advance_catch_up(node: Components, now: Now) -> None:
    node.catch_up.advance(now.monotonic_ms)
    node.watches.handle_catch_up(node.catch_up.started_ms, now)


def _sync_with_stale_senders(node: Components, now: Now) -> None:
    """Request anti-entropy with the peers that sent writes which this node considers deleted."""
    for peer in node.stale_filter.take_peers_to_sync():
        node.exchanges.scheduler.request(peer, now.monotonic_ms)


def _reader(component: object, name: str) -> Callable[[], bool]:
    """Return a reader of a property. It runs for every commit, and is cheaper than a lambda."""
    return partial(getattr, component, name)


def _with_monotonic_ms(handle: Callable[[int], None]) -> Callable[[Now], None]:
    """Adapt a handler that takes only the monotonic time."""
    return lambda now: handle(now.monotonic_ms)
