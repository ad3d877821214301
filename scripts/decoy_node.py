"""Run a command while a node answers on the default ports, and fail if anything connects to that node.

    python scripts/decoy_node.py make test

A relay in front of the node records every connection, including those that a node would not log.
"""

import asyncio
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial

from kvgossip.lab.local_cluster import LocalCluster

DEFAULT_ADDRESSES = ("127.0.0.1:7700", "127.0.0.1:7701")
START_TIMEOUT_S = 120.0
LOGGED_BYTES_MAX = 200


def main(command: Sequence[str], addresses: Sequence[str] = DEFAULT_ADDRESSES) -> int:
    """Return the exit code of ``command``, or 1 if it succeeded but connected to the node."""
    connections: list[tuple[str, bytearray]] = []
    with LocalCluster(1) as cluster:
        cluster.start()
        cluster.wait_ready(START_TIMEOUT_S)
        (node,) = cluster.nodes
        routes = dict(zip(addresses, (node.api, node.peer), strict=True))
        exit_code = asyncio.run(_run(command, routes, connections))
        node.check_alive()
    print(f"connections to the node on {' and '.join(addresses)}: {len(connections)}")
    for address, request in connections:
        print(f"  {address} received {bytes(request)!r}")
    return exit_code or int(bool(connections))


async def _run(
    command: Sequence[str], routes: dict[str, str], connections: list[tuple[str, bytearray]]
) -> int:
    async def relay(address: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = bytearray()
        connections.append((address, request))
        node_reader, node_writer = await asyncio.open_connection(*routes[address].split(":"))
        await asyncio.gather(_copy(reader, node_writer, request), _copy(node_reader, writer, bytearray()))

    with ExitStack() as stack:
        for address in routes:
            try:
                server = await asyncio.start_server(partial(relay, address), *address.split(":"))
            except OSError as error:
                sys.exit(f"cannot listen on {address}: {error.strerror}; stop the program that uses the port")
            stack.callback(server.close)
        process = await asyncio.create_subprocess_exec(*command)
        return await process.wait()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, first_bytes: bytearray) -> None:
    with suppress(OSError):
        while chunk := await reader.read(65_536):
            first_bytes.extend(chunk[: LOGGED_BYTES_MAX - len(first_bytes)])
            writer.write(chunk)
            await writer.drain()
    writer.close()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]) if sys.argv[1:] else __doc__)
