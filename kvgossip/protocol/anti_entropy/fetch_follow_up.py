"""Queues the work that remains when the response to an anti-entropy ``Fetch`` lacks some requested rows.

A ``Fetch`` asks the peer for all rows in a list of hash ranges, each given by inclusive bounds. Rows can be
absent from the response, ``Fetched``, for two reasons that are handled here:

* The response was full. It may cover two of five ranges (``done_count`` is 2), and the third up to the hash
  ``next_hash`` and the key ``next_after``. This node then requests the rest from that position.
* The peer has garbage-collected a row since the nodes compared their rows. This node then pushes its own.
"""

from kvgossip.errors import RemoteError
from kvgossip.protocol.anti_entropy.hash_collisions import HashKey
from kvgossip.protocol.anti_entropy.hash_ranges import unpack_bounds
from kvgossip.protocol.anti_entropy.pending_request import KeysByHash
from kvgossip.protocol.anti_entropy.repair_queue import RepairQueue
from kvgossip.wire.messages import Fetch, Fetched


class FetchFollowUp:
    """Adds to the repair queue of the exchange's initiator.

    A row of which both nodes have a version is fetched as a range of one hash. The ``local_keys`` of a
    request map each such hash to this node's key.
    """

    def __init__(self, repair_queue: RepairQueue, hash_key: HashKey) -> None:
        self._repair_queue = repair_queue
        self._hash_key = hash_key

    def fetch_remainder(self, request: Fetch, response: Fetched, local_keys: KeysByHash) -> None:
        """Queue the ranges that did not fit. Raises ``RemoteError`` if the peer's position is invalid."""
        remaining = unpack_bounds(request.ranges)[response.done_count :]
        if not remaining:
            return
        first, last = remaining[0]
        if not first <= response.next_hash <= last:
            raise RemoteError("the response to a fetch ends outside the requested range")
        requested_from = (first, request.after)
        if response.done_count == 0 and (response.next_hash, response.next_after) <= requested_from:
            raise RemoteError("the response to a fetch does not continue from the requested position")
        self._repair_queue.resume_fetch(
            remaining, from_hash=response.next_hash, after=response.next_after, local_keys=local_keys
        )

    def push_vanished(self, request: Fetch, response: Fetched, local_keys: KeysByHash) -> None:
        """Push the local version of each row whose remote version was requested but no longer exists.

        The plan was to merge the peer's version, and to push the result back if it differs. With nothing to
        merge, the local version would never be pushed.
        """
        if not local_keys:
            return
        done = unpack_bounds(request.ranges)[: response.done_count]
        if request.after:  # an earlier response returned rows of the first range
            done = done[1:]
        keys = [entry.key for entry in response.entries] + [offer.key for offer in response.offers]
        received = {self._hash_key(key) for key in keys}
        # Only a range of a single hash has an entry in ``local_keys``, so its first bound identifies it.
        for key_hash, _ in done:
            if key_hash in local_keys and key_hash not in received:
                self._repair_queue.pushes.add_range(key_hash, key_hash)
