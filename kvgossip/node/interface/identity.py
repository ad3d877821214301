"""Who a node is: its profile from the settings, its replica id, and the generation of this start."""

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
    """What the settings of a start say about the node itself."""

    name: str
    peer: Address
    api: str
    seeds: tuple[Address, ...] = ()
    tuning: Tuning = field(default_factory=Tuning)
    zone: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    """Sorted by key."""
    location: str = ""
    """Where the data directory lies, as exactly as possible: a copy lies elsewhere. Empty: at ``peer``."""
    announces_visible: bool = False
    """Notify ``Visible`` with the rows that a commit shows; for traces."""
    announces_arrivals: bool = False
    """Notify ``Arrived`` for all that is news here, with its way; for the laboratory."""
    serves_incomplete: bool = False
    """True if watches may be reset from an incomplete copy."""
    wait_for_seeds_ms: int = 0
    """How long an empty node stays unready while a seed does not answer. 0 if no seeds are configured."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The member that this start is. Nothing may be sent under it before it is durable."""

    replica: ReplicaId
    generation: Generation
    start_number: StartNumber
    is_new: bool = False
    """True if the directory was empty."""

    def records(self) -> dict[str, bytes]:
        """What the store keeps of it."""
        return {
            META_REPLICA: self.replica.to_bytes(8, "big"),
            META_GENERATION: self.generation.to_bytes(4, "big"),
        }

    def with_new_replica_id(self, rng: Random) -> "Identity":
        """Another replica in the same start, for a node whose directory is used twice."""
        return replace(self, replica=new_replica_id(rng))


def next_identity(store: Store, rng: Random, start_number: StartNumber) -> Identity:
    """The identity of a start: the stored replica id, one generation further. An empty store is a new
    replica.

    Raises ``StoreError`` for records that are not ours.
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
