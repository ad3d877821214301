"""Invalid frames from peers, with or without the secret, are dropped and counted and change no data."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from math import inf
from os import urandom

import pytest

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.runtime.transport.handshake import HandshakeError
from kvgossip.wire import codec, messages
from tests.faults.calls import get, put, status
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.faults.frame_fuzzing import fuzz
from tests.faults.hostile_frames import BOMBS, BROKEN, FRAMES, authenticated_peer, request_root
from tests.faults.raw_peer import TEXT, RawPeer, cluster_secret
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

MEMORY_BYTES_MAX = 64 << 20
EXAMPLES, RNG_SEED = 40, 1


class NodeBaseline:
    """Records a node's state before a test, to check afterwards that it is unharmed."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        self._root = status(node)["root"]
        self._counters = dict(status(node)["counters"])
        self._memory = node.resident_bytes

    def increase(self, *names: str) -> int:
        counters = status(self._node)["counters"]
        return sum(counters[name] - self._counters.get(name, 0) for name in names if name in counters)

    def has_rejected(self, rejected: int) -> bool:
        return self.increase("frames_refused") == rejected

    def check(self) -> None:
        report = status(self._node)
        assert report["root"] == self._root
        assert report["is_ready"]
        assert report["counters"]["internal_errors"] == 0
        assert "Traceback" not in self._node.log.read_text()
        assert get(self._node, "k").body == b"v"
        assert self._node.resident_bytes - self._memory < MEMORY_BYTES_MAX


@pytest.fixture
def node(make_cluster: MakeCluster) -> NodeProcess:
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    assert put(node, "k", "v").status == 201
    return node


@pytest.fixture
def peer(node: NodeProcess) -> Iterator[RawPeer]:
    """A peer with the secret, known to the node as a replica that holds nothing."""
    with closing(authenticated_peer(node)) as peer:
        yield peer


def test_bombs_from_a_peer_with_the_secret_are_dropped_and_counted(node: NodeProcess, peer: RawPeer) -> None:
    root = request_root(peer)
    baseline = NodeBaseline(node)
    for name, bomb in BOMBS.items():
        before = baseline.increase("frames_refused")
        peer.send(bomb)
        until(partial(baseline.has_rejected, before + 1), f"{name} is counted")
        baseline.check()
    assert request_root(peer) == root  # the link is still open


def test_frames_made_by_hypothesis_are_dropped_and_counted(node: NodeProcess) -> None:
    """A short ``make fuzz-frames``. ``tests/faults/frame_fuzzing.py`` says how to replay a failure."""
    baseline = NodeBaseline(node)
    fuzzer = fuzz(node, seconds=inf, examples=EXAMPLES, rng_seed=RNG_SEED)
    assert set(FRAMES) <= set(fuzzer.sent)
    assert fuzzer.invalid_count > 10 * EXAMPLES
    assert baseline.increase("frames_refused") >= fuzzer.invalid_count
    assert baseline.increase("entries_refused") > 0


def test_invalid_websocket_frame_closes_the_link_and_is_counted(node: NodeProcess) -> None:
    for kind, send in BROKEN.items():
        baseline = NodeBaseline(node)
        with closing(authenticated_peer(node)) as peer:
            send(peer)
            assert peer.is_closed(), kind
        assert baseline.increase("frames_malformed", "links_silent") == 1, kind
        baseline.check()


def test_text_from_a_peer_is_counted(node: NodeProcess, peer: RawPeer) -> None:
    baseline = NodeBaseline(node)
    peer.send(b"hello", opcode=TEXT)
    until(lambda: baseline.increase("frames_malformed") == 1, "it is counted")
    assert request_root(peer)
    baseline.check()


def check_all_are_closed(node: NodeProcess, openings: list[list[bytes]]) -> None:
    """Send each opening and a request on a new connection. The node's close timeouts run concurrently."""
    with ExitStack() as stack:
        peers = []
        for frames in openings:
            peers.append(stack.enter_context(closing(RawPeer(node))))
            for frame in (*frames, codec.encode(messages.RootAsk(1))):
                peers[-1].send(frame)
        assert all(peer.is_closed() for peer in peers)


def test_peer_without_the_secret_is_rejected(node: NodeProcess) -> None:
    baseline = NodeBaseline(node)
    real_secret = cluster_secret(node)
    for secret in (
        ClusterSecret.derive(real_secret.cluster, None),
        ClusterSecret.derive(real_secret.cluster, b"another secret of some length"),
        ClusterSecret.derive("another cluster", None),
    ):
        with closing(RawPeer(node)) as peer, pytest.raises(HandshakeError):
            peer.shake_hands(secret)
    frames = (*BOMBS.values(), urandom(500), b"\x03" + urandom(16), b"\x04", b"\x06")
    check_all_are_closed(node, [[frame] for frame in frames])
    assert baseline.increase("frames_received") == 0  # nothing of it reached the replica
    baseline.check()


def test_replayed_handshake_is_rejected(node: NodeProcess) -> None:
    baseline = NodeBaseline(node)
    sent: list[bytes] = []
    with closing(RawPeer(node)) as genuine:
        genuine.shake_hands(cluster_secret(node), sent)
    assert len(sent) == 2  # the hello and the proof
    received = baseline.increase("frames_received")
    check_all_are_closed(node, [sent] * 5)
    assert baseline.increase("frames_received") == received
    assert "secret" in node.log.read_text()
    baseline.check()


def test_flood_of_unauthenticated_connections_does_not_block_a_peer(node: NodeProcess) -> None:
    baseline = NodeBaseline(node)
    connections = [RawPeer(node) for _ in range(200)]
    for connection in connections:
        connection.send(b"x", claimed=FRAME_BYTES_MAX)
    with closing(authenticated_peer(node)) as peer:
        assert request_root(peer)
    for connection in connections:
        assert connection.is_closed()
        connection.close()
    until(lambda: baseline.increase("openings_failed") >= 200, "they are counted")
    baseline.check()
