"""Who has connected to a listener before its end is accepted, and nobody connects after that."""

import asyncio
import socket
from select import select

import pytest

from kvgossip.runtime.listeners.accept_drain import accept_last
from tests.faults.conftest import need


@pytest.mark.long
@pytest.mark.linux
def test_the_kernel_connects_nobody_after_the_last_arrivals() -> None:
    need(root=True)  # some kernels let only root attach a filter to a TCP socket
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as late:
        place = listening.getsockname()
        with socket.create_connection(place) as early:
            (arrived,) = asyncio.run(accept_last(listening))
            with arrived:
                assert arrived.getpeername() == early.getsockname()
                early.sendall(b"a request")
                assert arrived.recv(100) == b"a request"
        late.setblocking(False)
        late.connect_ex(place)
        assert select([listening], [late], [], 0.0) == ([], [], []), "a loopback connects at once or not"


def test_a_client_that_is_already_connected_is_accepted() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listening,
        socket.create_connection(listening.getsockname()) as early,
    ):
        select([listening], [], [])
        (arrived,) = asyncio.run(accept_last(listening))
        with arrived:
            assert arrived.getpeername() == early.getsockname()
