"""Tests that draining a listener accepts queued connections and blocks new ones."""

import asyncio
import socket
from select import select

import pytest

from kvgossip.runtime.listeners.listener import drain_accept_queue
from tests.faults.conftest import need


@pytest.mark.slow
@pytest.mark.linux
def test_no_new_connection_completes_after_the_drain() -> None:
    need(root=True)  # some kernels let only root attach a filter to a TCP socket
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as late:
        address = listener.getsockname()
        with socket.create_connection(address) as early:
            (accepted,) = asyncio.run(drain_accept_queue(listener))
            with accepted:
                assert accepted.getpeername() == early.getsockname()
                early.sendall(b"a request")
                assert accepted.recv(100) == b"a request"
        late.setblocking(False)
        late.connect_ex(address)
        assert select([listener], [late], [], 0.0) == ([], [], []), "a loopback connects at once or not"


def test_a_client_that_is_already_connected_is_accepted() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as early,
    ):
        select([listener], [], [])
        (accepted,) = asyncio.run(drain_accept_queue(listener))
        with accepted:
            assert accepted.getpeername() == early.getsockname()
