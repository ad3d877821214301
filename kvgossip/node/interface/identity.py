"""A node's identity: its configured profile, its replica ID, and its generation (restart count)."""

from dataclasses import dataclass, field, replace
from random import Random

from kvgossip.config import Tuning
from kvgossip.errors import StoreError
from kvgossip.model.ids import Address, Generation, ReplicaId, StartNumber
from kvgossip.store.interface import Store

META_REPLICA = "replica"
META_GENERATION = "generation"


@dataclass(frozen=True, slots=True)
class NodeProfile:
    """The settings that describe the node itself."""

    name: str
    peer: Address
    """The address at which other nodes reach this one. ``api`` is the address for clients."""
    api: str
    seeds: tuple[Address, ...] = ()
    tuning: Tuning = field(default_factory=Tuning)
    zone: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    """Sorted by key."""
    location: str = ""
    """Identifies where the data directory is, so that a copy can be detected. Defaults to ``peer``."""
    announces_visible: bool = False
    """Emit a ``Visible`` event for each commit. Used for traces."""
    announces_arrivals: bool = False
    """Emit ``Arrived`` events for all updates. Used for experiments."""
    serves_incomplete: bool = False
    """True if the node serves clients before it has copied all of the cluster's data.

    A watch may then tell its client to discard its state and reload it from that incomplete copy.
    """
    wait_for_seeds_ms: int = 0
    """How long an empty node stays unready while a seed does not respond. 0 without configured seeds."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of one run of a node. It must be durable before any message is sent under it.

    ``generation`` counts the starts of the data directory. ``start_number`` is not persisted, and tells apart
    two runs that have the same replica ID and generation, such as those of a cloned directory.
    """

    replica: ReplicaId
    generation: Generation
    start_number: StartNumber
    is_new: bool = False
    """True if the directory was empty."""

    def records(self) -> dict[str, bytes]:
        """Return the metadata records that persist this identity."""
        return {
            META_REPLICA: self.replica.to_bytes(8, "big"),
            META_GENERATION: self.generation.to_bytes(4, "big"),
        }

    def with_new_replica_id(self, rng: Random) -> "Identity":
        """Return this identity with a new replica ID, for a node whose data directory was cloned."""
        return replace(self, replica=new_replica_id(rng))


def next_identity(store: Store, rng: Random, start_number: StartNumber) -> Identity:
    """Return the stored replica ID with the next generation, or a new ID if the store is empty.

    Raises ``StoreError`` if the records are corrupt.
    """
    raw_replica, raw_generation = store.get_meta(META_REPLICA), store.get_meta(META_GENERATION)
    if raw_replica is None or raw_generation is None:
        return Identity(new_replica_id(rng), Generation(1), start_number, is_new=True)
    if len(raw_replica) != 8 or len(raw_generation) != 4:
        raise StoreError("the identity records of the data directory are corrupt")
    generation = Generation(int.from_bytes(raw_generation, "big") + 1)
    return Identity(ReplicaId(int.from_bytes(raw_replica, "big")), generation, start_number)


def new_replica_id(rng: Random) -> ReplicaId:
    """64 random bits, never zero."""
    return ReplicaId(rng.getrandbits(64) or 1)
