"""A proxy between two nodes that share a secret cannot read their data, even by tampering with TLS."""

from collections.abc import Iterator
from contextlib import contextmanager
from secrets import token_hex

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.runtime.transport.rejection_messages import TLS_DOWNGRADED
from tests.faults.calls import get, members, put, status
from tests.faults.conftest import MakeCluster
from tests.middleboxes import Decrypter, Denier, Resetter, Stripper, Tap, running
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]


@contextmanager
def started_behind_proxies(nodes: list[NodeProcess], kind: type[Tap]) -> Iterator[list[Tap]]:
    """Start nodes that can reach each other only through proxies of the given kind."""
    taps = [kind(node.peer) for node in nodes]
    with running(taps):
        for node, tap in zip(nodes, taps, strict=True):
            seeds = ",".join(other.address for other in taps if other is not tap)
            node.command += ["--advertise-peer", tap.address, "--seeds", seeds]
            node.command += ["--wait-for-seeds", "0"]  # some proxies prevent the link
            node.start()
        for node in nodes:
            node.wait_ready(DEADLINE_S)
        yield taps


@pytest.mark.parametrize("has_secret", [True, False])
def test_a_capture_between_two_nodes_shows_keys_and_values_only_without_a_secret(
    make_cluster: MakeCluster, has_secret: bool
) -> None:
    nodes = make_cluster(2, joined=False, has_secret=has_secret).nodes
    written = [(f"key-{token_hex(8)}", f"value-{token_hex(8)}") for _ in nodes]
    with started_behind_proxies(nodes, Tap) as taps:
        for node, other, (key, value) in zip(nodes, reversed(nodes), written, strict=True):
            assert put(node, key, value).status == 201
            until(lambda at=other, key=key: get(at, key).status == 200, "it has arrived")
        captured = b"".join(bytes(tap.seen) for tap in taps)
    assert len(captured) > 1_000
    # WebSocket masks only the dialing side's frames, so without TLS one of the two writes is readable.
    assert any(value.encode() in captured for _, value in written) == (not has_secret)
    assert any(key.encode() in captured for key, _ in written) == (not has_secret)


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        (Decrypter, "decrypts"),
        (Stripper, TLS_DOWNGRADED),
        (Resetter, TLS_DOWNGRADED),
        (Denier, TLS_DOWNGRADED),
    ],
)
def test_proxy_that_tampers_with_tls_prevents_the_link_and_both_nodes_report_it(
    make_cluster: MakeCluster, kind: type[Tap], message: str
) -> None:
    nodes = make_cluster(2, joined=False).nodes
    value = f"value-{token_hex(8)}"
    with started_behind_proxies(nodes, kind) as taps:
        assert put(nodes[0], "key", value).status == 201
        for node in nodes:
            until(
                lambda log=node.log: message in log.read_text(), f"{node.name} says that something {message}"
            )
            until(lambda at=node: message in str(status(at)["seeds"]), f"{node.name} shows it in its status")
            assert list(members(node)) == [node.name]
        assert get(nodes[1], "key").status == 404
        captured = b"".join(bytes(tap.seen) for tap in taps)
    assert captured
    assert value.encode() not in captured
