"""Requests and raw responses for the tests of the benchmark's clients."""

from bench.comparison.workload import Get, Put

GET, PUT = Get(b"k", b"value"), Put(b"k", b"value")
OK = b"HTTP/1.1 200 OK\r\n"
GRPC_HEADERS = b"\0\0\1\1\4\0\0\0\1\x88"
GRPC_TRAILERS = b"\0\0\0\1\5\0\0\0\1"


def grpc_response(message: bytes) -> bytes:
    return GRPC_HEADERS + len(message).to_bytes(3) + b"\0\0\0\0\0\1" + message + GRPC_TRAILERS


def receive_bytewise(connect, request, response):
    client = connect("n:1")
    client.send(request)
    completed = [list(client.receive(bytes([byte]))) for byte in response]
    assert completed == [[]] * (len(response) - 1) + [[request]]
