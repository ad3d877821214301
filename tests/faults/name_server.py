"""A DNS server for nodes in network namespaces. It ignores queries for unlisted hosts."""

import socket
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from threading import Event, Thread

from bench.harness.namespaces import Network

_PORT = 53
_HEADER_BYTES = 12
_TYPE_A = b"\x00\x01"
_NO_ERROR = b"\x81\x80"  # a response, and recursion is available
_NO_SUCH_NAME = b"\x81\x83"
UNKNOWN = ""
"""Use this as a host's address to make the server respond with NXDOMAIN."""
_POLL_S = 0.1


@contextmanager
def name_server(net: Network, hosts: Mapping[str, str], *, is_patient: bool = False) -> Iterator[None]:
    """Serve DNS to the nodes that start within the block. ``hosts`` may change meanwhile.

    With ``is_patient``, an ignored lookup hangs for 150 s, the most that resolv.conf(5) allows.
    """
    options = "options timeout:30 attempts:5\n" if is_patient else ""
    stopped = Event()
    with ExitStack() as cleanup, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.bind((net.host, _PORT))
        listener.settimeout(_POLL_S)
        net.write_etc(cleanup, "resolv.conf", f"nameserver {net.host}\n{options}")
        net.write_etc(cleanup, "nsswitch.conf", "hosts: files dns\n")
        net.write_etc(cleanup, "hosts", "127.0.0.1 localhost\n")
        server = Thread(target=_serve, args=(listener, hosts, stopped), daemon=True)
        server.start()
        try:
            yield
        finally:
            stopped.set()
            server.join()


def _serve(listener: socket.socket, hosts: Mapping[str, str], stopped: Event) -> None:
    while not stopped.is_set():
        try:
            question, client = listener.recvfrom(512)
        except TimeoutError:
            continue
        response = _build_response(question, hosts)
        if response is not None:
            listener.sendto(response, client)


def _build_response(question: bytes, hosts: Mapping[str, str]) -> bytes | None:
    """Return the RFC 1035 response to an address query, or None for an unlisted host."""
    labels, at = [], _HEADER_BYTES
    while length := question[at]:
        labels.append(question[at + 1 : at + 1 + length].decode())
        at += 1 + length
    address = hosts.get(".".join(labels).lower())
    if address is None:
        return None
    query = question[_HEADER_BYTES : at + 5]
    has_address = address != UNKNOWN and query[-4:-2] == _TYPE_A  # none has an IPv6 address
    flags = _NO_SUCH_NAME if address == UNKNOWN else _NO_ERROR
    head = question[:2] + flags + b"\x00\x01" + bytes([0, has_address]) + bytes(4) + query
    if not has_address:
        return head
    return head + b"\xc0\x0c" + query[-4:] + bytes(4) + b"\x00\x04" + socket.inet_aton(address)
