"""Lets connections over loopback count as coming from another host. ``tests/faults`` uses real ones."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch


@contextmanager
def from_another_host() -> Iterator[None]:
    """Affects the clients and peers that a node of this process first sees within the block."""
    with (
        patch("kvgossip.runtime.admission.is_within_host", return_value=False),
        patch("kvgossip.runtime.listeners.listener.is_within_host", return_value=False),
        patch("kvgossip.runtime.transport.link_opener.is_within_host", return_value=False),
    ):
        yield
