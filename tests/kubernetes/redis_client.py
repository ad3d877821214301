"""A Redis client for the cluster's network: ``python -m tests.kubernetes.redis_client HOST COMMAND...``.

It sends each command on a new connection, with TLS and the token, and prints one line for each reply.
"""

import socket
import ssl
import sys
from contextlib import closing
from pathlib import Path

from tests.resp.port import Client
from tests.waiting import DEADLINE_S


def _main(host: str, *commands: str) -> None:
    tls = ssl.create_default_context(cafile="tls/ca.pem")
    for command in commands:
        connection = socket.create_connection((host, 6379), DEADLINE_S)
        with closing(Client(tls.wrap_socket(connection, server_hostname=host))) as client:
            assert client("AUTH", Path("token").read_text().strip()) == "OK"
            print(repr(client(command)))


if __name__ == "__main__":
    _main(*sys.argv[1:])
