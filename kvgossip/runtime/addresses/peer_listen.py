"""Where a node listens for other nodes if no setting says so.

A node that is alone, or has its seeds on this machine, listens on loopback. A node with a seed elsewhere must
be reached from there, and so must one whose directory holds the secret of its cluster: an invitation put it
there. Only the text of the seeds decides, so that a start does not depend on a name server.
"""

from collections.abc import Iterable

from kvgossip.runtime.addresses.endpoint import PEER_PORT, Endpoint

LOOPBACK_ONLY = f"127.0.0.1:{PEER_PORT}"
ALL_INTERFACES = f"[::]:{PEER_PORT}"
"""All addresses of the machine, those of IPv4 too."""


def choose_peer_listen(seeds: Iterable[str], *, has_stored_secret: bool) -> str:
    """``holds_secret``: the data directory has the secret of the cluster in it."""
    has_remote_seed = any(not Endpoint.parse_seed(seed).is_loopback for seed in seeds)
    return ALL_INTERFACES if has_stored_secret or has_remote_seed else LOOPBACK_ONLY
