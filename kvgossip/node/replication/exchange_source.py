"""This node's committed data as anti-entropy sees it, and the initiators and responder that work on it."""

from collections.abc import Sequence
from functools import partial
from random import Random

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, Key
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.identity import NodeProfile
from kvgossip.node.membership.peer_registry import PeerRegistry, has_full_disk
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.delta_transfer import DeltaState
from kvgossip.protocol.anti_entropy.initiator import Exchange
from kvgossip.protocol.anti_entropy.repair_log import OnRepairEnded
from kvgossip.protocol.anti_entropy.repair_phase import ExchangeSnapshot
from kvgossip.protocol.anti_entropy.repair_queue import DropEntry
from kvgossip.protocol.anti_entropy.responder import ExchangeResponder
from kvgossip.protocol.chunk_server import ChunkServer
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store
from kvgossip.store.merkle_tree import MerkleTree
from kvgossip.wire import messages


class ExchangeSource:
    def __init__(
        self,
        profile: NodeProfile,
        store: Store,
        group_commit: GroupCommit,
        *,
        horizon_state: GcHorizonState,
        chunk_server: ChunkServer,
        peers: PeerRegistry,
        outbox: Outbox,
        rng: Random,
    ) -> None:
        self._tuning = profile.tuning
        self._store = store
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._chunk_server = chunk_server
        self._peers = peers
        self._outbox = outbox
        self._rng = rng
        self._delta_state = DeltaState(lambda: group_commit.omissions, dots_min=profile.delta_dots_min)

    @property
    def address(self) -> Address:
        return self._peers.membership.table.local_member.peer

    @property
    def tree(self) -> MerkleTree:
        return self._store.tree

    @property
    def batch_number(self) -> int:
        return self._group_commit.finished_batch_number

    def read_clock(self) -> tuple[NodeClock, int]:
        return self._group_commit.committed_clock, self._group_commit.committed_clock_hash

    def create_responder(self, on_ended: OnRepairEnded) -> ExchangeResponder:
        return ExchangeResponder(
            store=self._store,
            load=self._load,
            read_clock=self.read_clock,
            tuning=self._tuning,
            outbox=self._outbox,
            has_full_disk=partial(has_full_disk, self._peers),
            delta_state=self._delta_state,
            on_ended=on_ended,
        )

    def create_initiator(self, peer: Address, drop: DropEntry, now_ms: int) -> Exchange:
        root = self.tree.root
        clock, clock_hash = self.read_clock()
        # Rows are compared by truncated hashes. A new salt keeps a collision from recurring next time.
        session, salt = self._rng.getrandbits(64), self._rng.getrandbits(64)
        return Exchange(
            peer,
            ExchangeSnapshot(
                session,
                salt,
                root.sum,
                root.row_count,
                clock,
                clock_hash,
                self._horizon_state.effective,
                self._horizon_state.is_behind,
                self._horizon_state.latest,
                self.batch_number,
            ),
            store=self._store,
            load=self._load,
            hash_key=self._group_commit.hash_of,
            drop=drop,
            tuning=self._tuning,
            outbox=self._outbox,
            now_ms=now_ms,
            is_peer_full=partial(has_full_disk, self._peers, peer),
            is_self_full=partial(has_full_disk, self._peers, self.address),
            delta_state=self._delta_state,
        )

    def _load(self, keys: Sequence[Key]) -> list[messages.InlineEntry | messages.Offer | None]:
        return self._chunk_server.load_many(keys, self._tuning.inline_bytes_max)
