"""Asks real nodes for their master, as a Sentinel client does."""

import json
import socket
from contextlib import closing

from tests.resp.port import Client
from tests.waiting import DEADLINE_S, until

ASK = "sentinel get-master-addr-by-name"


def connect_from(port, host):
    sock = socket.create_connection(("127.0.0.1", port.port), DEADLINE_S, source_address=(host, 0))
    client = Client(sock)
    port.clients.callback(client.close)
    return client


def named_by(port):
    """Ask from a host of its own, so that the other connections do not look like a Sentinel client's."""
    with closing(connect_from(port, "127.0.0.9")) as client:
        try:
            reply = client(ASK, "mymaster")
        except EOFError, ConnectionError:  # the node has only now found that it is unfit
            return None
    return int(reply[1]) if isinstance(reply, list) else None


def wait_for_roles(ports):
    def has_one_master(port):
        members = json.loads(port.http.call("GET", "/v1/cluster/members").body)["members"]
        return sorted(str(member["redis_role"]) for member in members) == ["master"] + ["standby"] * (
            len(ports) - 1
        )

    def offers_known_to(port):
        statuses = port.http.in_loop(lambda: port.node.replica.members(port.node.now()))
        return {status.member.name: status.member.redis for status in statuses}

    def have_settled():
        """One master is not enough, because a node may still see the roles from before the last change."""
        first, *others = map(offers_known_to, ports)
        return all(offers == first for offers in others) and all(map(has_one_master, ports))

    until(have_settled, "all nodes know all roles")
