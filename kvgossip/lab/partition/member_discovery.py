"""Finds every member of a running cluster from the URLs of some of them.

The address that a member advertises may be meant for another network, as a container's published port is. So
a member is also tried at the host of its peer address, with the port of the first URL. If that URL addresses
its node by name, the member's name is tried last, since a certificate may list nothing else. An address
counts only if the node there reports the member's replica ID.

These requests have the credentials of the first URL, and use TLS if it does.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

from kvgossip.address import format_address, split_address
from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.node_url import NodeUrl, parse_urls
from kvgossip.lab.partition.node_client import NodeClient, clients_of, close_all, statuses_of
from kvgossip.lab.partition.tasks import gather_all
from kvgossip.terminal.exit_code import CommandError, ExitCode, usage_error
from kvgossip.tools.remote.nodes import Nodes

PROBE_TIMEOUT_S = 10.0
_THIS_HOST = re.compile(r"localhost|127\.[\d.]+|::1?|0\.0\.0\.0")

Member = Mapping[str, Any]


async def discover_nodes(urls: Nodes) -> list[NodeClient]:
    """Return a client for each member: first those in ``urls``, and then the others by name.

    Raises ``CommandError`` unless they are one healthy cluster, all of which can be reached.
    """
    nodes = clients_of(urls)
    try:
        unlisted = await _unlisted_members(nodes)
        first, name = urls.node_order.order()[0], (await nodes[0].status()).name
        found = await gather_all(_locate(each, candidate_urls(each, first, name), urls) for each in unlisted)
    except BaseException:
        close_all(nodes)
        raise
    return nodes + [NodeClient(url, urls.credentials, urls.timeout_s) for url in found]


def candidate_urls(member: Member, first: NodeUrl, first_name: str) -> list[NodeUrl]:
    """Return where ``member`` may be, given that the node called ``first_name`` is at ``first``."""
    peer_host, _ = split_address(member["peer"]) or ("", 0)
    addresses = [member["api"], format_address(peer_host, first.port)]
    if first.host == first_name.lower():
        addresses.append(format_address(member["name"], first.port))
    urls, scheme = [], "https" if first.is_encrypted else "http"
    for address in filter(None, addresses):
        with suppress(SettingError):
            urls += parse_urls(address if "://" in address else f"{scheme}://{address}")
    # A loopback address of a remote cluster would lead to an unrelated service on this host.
    is_remote = not _THIS_HOST.fullmatch(first.host)
    return [
        url._replace(credentials=first.credentials)
        for url in dict.fromkeys(urls)
        if url.is_encrypted >= first.is_encrypted and not (is_remote and _THIS_HOST.fullmatch(url.host))
    ]


async def _unlisted_members(nodes: Sequence[NodeClient]) -> list[Member]:
    listed: dict[str, NodeClient] = {}
    for node, status in zip(nodes, await statuses_of(nodes), strict=True):
        if (other := listed.setdefault(status.replica, node)) is not node:
            raise usage_error(f"{other.url} and {node.url} both point to {status.name}; omit one of them")
    members = await nodes[0].members()
    for replica, node in listed.items():
        if replica not in {member["replica"] for member in members}:
            raise usage_error(f"{node.url} is not a member of the cluster of {nodes[0].url}")
    if down := [member["name"] for member in members if member["state"] == "down"]:
        reason = f"the benchmark needs a healthy cluster, but these members are down: {', '.join(down)}"
        raise CommandError(reason, ExitCode.UNHEALTHY)
    if len(members) < 2:
        raise usage_error(
            "a partition needs at least two nodes; add a node, or omit --url to use local nodes"
        )
    # Padding the numbers puts n10 after n9.
    members.sort(key=lambda member: re.sub(r"\d+", lambda digits: digits[0].zfill(20), member["name"]))
    return [member for member in members if member["replica"] not in listed]


async def _locate(member: Member, candidates: Sequence[NodeUrl], urls: Nodes) -> NodeUrl:
    failures = []
    for url in candidates:
        with closing(NodeClient(url, urls.credentials, min(urls.timeout_s, PROBE_TIMEOUT_S))) as node:
            try:
                if (await node.json("GET", "/v1/status")).get("replica") == member["replica"]:
                    return url
                failures.append(f"{node.url} is another node")
            except CommandError as error:
                failures.append(str(error).partition("; ")[0])
    raise usage_error(
        f"cannot reach the member {member['name']} ({'; '.join(failures) or 'it has no usable address'});"
        " add its URL to --url, or run the benchmark inside the cluster's network"
    )
