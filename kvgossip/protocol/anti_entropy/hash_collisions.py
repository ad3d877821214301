"""Makes anti-entropy repair both keys when two different keys have the same hash.

To save bytes, nodes compare their rows by key hash and timestamp, without the keys. If each node has one row
at a hash, the two are assumed to be versions of one key, and only one of them is sent. Suppose that they are
really key X on this node, the initiator of the exchange, and key Y on the peer. The receiver notices:

* If X has the later timestamp, this node pushes X. The peer finds Y at the same hash and reports that in its
  response (``Given``). ``fetch_reported`` then fetches Y.
* Otherwise the peer sends Y (in ``Compared`` or ``Fetched``). ``check_received`` sees that this node expected
  X at that hash, and pushes X.

If the nodes have different numbers of rows at a hash, the comparison itself reveals the collision, and the
node with fewer is sent all of the other's rows there (``merkle_diff.py``).
"""

from collections.abc import Callable

from kvgossip.model.ids import Key
from kvgossip.protocol.anti_entropy.hash_ranges import unpack_hashes
from kvgossip.protocol.anti_entropy.pending_request import KeysByHash
from kvgossip.protocol.anti_entropy.repair_queue import RepairQueue
from kvgossip.wire.messages import Compared, Fetched, Given

HashKey = Callable[[Key], int]
"""Returns the hash of a key, which is its position in the Merkle tree."""


class CollisionRepair:
    """Queues the extra fetches and pushes, each as a range whose two inclusive bounds are the same hash."""

    def __init__(self, repair_queue: RepairQueue, hash_key: HashKey) -> None:
        self._repair_queue = repair_queue
        self._hash_key = hash_key

    def check_received(self, response: Compared | Fetched, local_keys: KeysByHash) -> None:
        """Push the local rows at hashes where the peer returned a different key, since it may lack ours.

        ``local_keys`` has the keys that this node stores at the hashes that its request named.
        """
        if not local_keys:
            return
        keys = [entry.key for entry in response.entries] + [offer.key for offer in response.offers]
        positions = [(self._hash_key(key), key) for key in keys]
        colliding = {
            key_hash for key_hash, key in positions if key_hash in local_keys and local_keys[key_hash] != key
        }
        for key_hash in sorted(colliding):
            self._repair_queue.pushes.add_range(key_hash, key_hash)

    def fetch_reported(self, response: Given) -> None:
        """Fetch the peer's keys whose hashes collide with those of the entries that were pushed as newer.

        The peer looks for other keys among its committed rows, after the merge. Its report is therefore right
        despite concurrent updates, a rejected entry or a retransmitted push.
        """
        for key_hash in unpack_hashes(response.collisions):
            self._repair_queue.fetch(key_hash, key_hash)
