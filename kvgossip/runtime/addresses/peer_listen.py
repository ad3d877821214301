"""Chooses the default listen address for peer connections.

A node without seeds, or with only loopback seeds, listens on loopback. It listens on all interfaces if it has
a remote seed, or if an invitation has stored the cluster secret in its data directory. Seeds are not resolved
here, so that startup does not depend on DNS.
"""

from collections.abc import Iterable

from kvgossip.runtime.addresses.endpoint import PEER_PORT, Endpoint

LOOPBACK_ONLY = f"127.0.0.1:{PEER_PORT}"
ALL_INTERFACES = f"[::]:{PEER_PORT}"
"""A dual-stack wildcard, which also accepts IPv4."""


def choose_peer_listen(seeds: Iterable[str], *, has_stored_secret: bool) -> str:
    """Return the default address. ``has_stored_secret`` is True if the data directory holds the secret."""
    has_remote_seed = any(not Endpoint.parse_seed(seed).is_loopback for seed in seeds)
    return ALL_INTERFACES if has_stored_secret or has_remote_seed else LOOPBACK_ONLY
