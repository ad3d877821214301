"""Who a node is: what the operator has configured (``NodeProfile``), and its generated IDs (``Identity``).

Names and addresses can be reused, so peers identify a node by a random replica ID that is stored in its data
directory. For example, a node first starts as replica X, generation 1, and restarts as X, generation 2. If
its disk is replaced, it returns under the same name as replica Y, generation 1, which peers treat as a new
member.
"""

from dataclasses import dataclass, field, replace
from random import Random

from kvgossip.config import DELTA_DOTS_MIN, Tuning
from kvgossip.errors import StoreError
from kvgossip.model.ids import Address, Generation, ReplicaId, StartNumber
from kvgossip.store.interface import Store

META_REPLICA = "replica"
META_GENERATION = "generation"
_REPLICA_BYTES = 8
_GENERATION_BYTES = 4


@dataclass(frozen=True, slots=True)
class NodeProfile:
    name: str
    peer: Address
    """This node's own address for node-to-node traffic."""
    api: str
    """This node's own address for clients."""
    seeds: tuple[Address, ...] = ()
    tuning: Tuning = field(default_factory=Tuning)
    zone: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    """The operator's labels for this node, as (key, value) pairs sorted by key."""
    location: str = ""
    """Identifies where the data directory is in use, by address, host name and inode.

    A change since the last run suggests a copied directory. If this is empty, ``peer`` is used instead.
    """
    announces_visible: bool = False
    """If True, each commit emits a trace event (``Visible``) with the versions that it made readable."""
    announces_arrivals: bool = False
    """If True, each update emits an event (``Arrived``) that says how it got here, for experiments."""
    serves_incomplete: bool = False
    """True if the node serves clients before it has copied all of the cluster's data.

    A client that watches keys for changes may then be told to reload them from that incomplete copy.
    """
    awaits_silent_seeds: bool = False
    """True if an empty node stays unready for as long as a seed does not respond."""
    wait_for_seeds_ms: int = 0
    """How long an empty node stays unready while its seeds are silent or lead only to itself."""
    memory_limit_bytes: int | None = None
    snapshot_rows_min: int = 0
    """An empty node asks a peer with this many rows for a snapshot. With 0, it neither asks nor sends one.

    The driver must then call ``Replica.ingest_snapshot``.
    """
    delta_dots_min: int = DELTA_DOTS_MIN
    """The threshold of a delta transfer. Only the simulator and tests lower it."""
    scans_local_ports: bool = False
    """True if all seeds are the local discovery ports of embedded nodes, at which no node need ever run."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of one run of a node. It must be durable before any message is sent under it."""

    replica: ReplicaId
    """Identifies the data directory, and stays the same across restarts."""
    generation: Generation
    """How many times a node has started on this data directory."""
    start_number: StartNumber
    """A random ID of this process, never persisted.

    It tells apart two nodes that run on clones of one directory, and so share the other two fields.
    """
    is_new: bool = False
    """True if the directory was empty."""

    def records(self) -> dict[str, bytes]:
        return {
            META_REPLICA: self.replica.to_bytes(_REPLICA_BYTES, "big"),
            META_GENERATION: self.generation.to_bytes(_GENERATION_BYTES, "big"),
        }

    def with_new_replica_id(self, rng: Random) -> Identity:
        """Return this identity with a new replica ID, for a node whose data directory was cloned."""
        return replace(self, replica=new_replica_id(rng))


def next_identity(store: Store, rng: Random, start_number: StartNumber) -> Identity:
    """Return the stored replica ID with the next generation, or a new ID if the store is empty.

    Raises ``StoreError`` if the records are corrupt.
    """
    raw_replica, raw_generation = store.get_meta(META_REPLICA), store.get_meta(META_GENERATION)
    if raw_replica is None or raw_generation is None:
        return Identity(new_replica_id(rng), Generation(1), start_number, is_new=True)
    if len(raw_replica) != _REPLICA_BYTES or len(raw_generation) != _GENERATION_BYTES:
        raise StoreError("the identity records of the data directory are corrupt")
    generation = Generation(int.from_bytes(raw_generation, "big") + 1)
    return Identity(ReplicaId(int.from_bytes(raw_replica, "big")), generation, start_number)


def new_replica_id(rng: Random) -> ReplicaId:
    """64 random bits, never zero."""
    return ReplicaId(max(rng.getrandbits(64), 1))
