"""The headers that the Python client sends with an account and a session, recorded from a real request."""

import socket
from concurrent.futures import ThreadPoolExecutor

from bench.harness.prefilled_store import name_of
from kvgossip import Client

_TIMEOUT_S = 10.0


def record_headers(address: str, token: str, session: str) -> bytes:
    """Relay one ``Client.get`` to the node at ``address``, and return its header lines.

    Raises ``RuntimeError`` unless the node responds with the same session token. A real client would
    otherwise go on with the new token, and repeating the old one would not be typical.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
        listener.settimeout(_TIMEOUT_S)
        relay = f"127.0.0.1:{listener.getsockname()[1]}"
        relayed = threads.submit(_relay, listener, relay, address)
        with Client(f"http://{relay}", token=token, session=session, strict_session=True) as client:
            client.get(name_of(0))
            if client.session != session:
                raise RuntimeError("the session token does not cover the keys that are read")
        return relayed.result().partition(b"\r\n")[2].removesuffix(b"\r\n")


def _relay(listener: socket.socket, relay: str, address: str) -> bytes:
    host, port = address.split(":")
    with listener.accept()[0] as client, socket.create_connection((host, int(port)), _TIMEOUT_S) as node:
        request = b""
        while not request.endswith(b"\r\n\r\n") and (data := client.recv(65_536)):
            request += data
        request = request.replace(relay.encode(), address.encode())
        node.sendall(request[:-2] + b"Connection: close\r\n\r\n")
        while data := node.recv(65_536):
            client.sendall(data)
    return request
