"""Run inside the cluster's network: wait until its DNS server has just cached the addresses of a name.

The records then stay as they are for nearly their whole TTL, whatever happens to the pods.
"""

import socket
import struct
import sys
from pathlib import Path

from tests.waiting import DEADLINE_S, until

FRESH_S = 28
"""Of the 30 s for which ``cluster.sh`` caches a record."""


def remaining_ttl_s(name: str) -> int:
    """The TTL of the first A record of ``name`` (RFC 1035, section 4.1); 0 if it has none."""
    server = Path("/etc/resolv.conf").read_text().split()[1]
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack(">6H", 1, 0x0100, 1, 0, 0, 0) + labels + struct.pack(">BHH", 0, 1, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as connection:
        connection.settimeout(DEADLINE_S)
        connection.sendto(query, (server, 53))
        response = connection.recv(4_096)
    if response[6:8] == b"\0\0":
        return 0
    ttl_at = response.index(struct.pack(">HH", 1, 1), len(query)) + 4  # behind the record's type and class
    return int.from_bytes(response[ttl_at : ttl_at + 4])


if __name__ == "__main__":
    until(lambda: remaining_ttl_s(sys.argv[1]) >= FRESH_S, "the record is freshly cached")
