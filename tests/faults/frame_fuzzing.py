"""Fuzzes the peer protocol of one running node, as a peer that knows the cluster secret.

    python -m tests.faults.frame_fuzzing --seconds 1200             what ``make fuzz-frames`` runs
    python -m tests.faults.frame_fuzzing --rng-seed 7 --examples 1  replays a failure

An *example* is one connection: a valid handshake, frames that Hypothesis generates (``hostile_frames.py``),
and some replayed frames. A valid request follows, whose response proves that the node has read them all. Some
connections end with an invalid WebSocket frame, and some replay an earlier handshake. Throughout:

* A client reads continuously, and gets only correct responses.
* The Merkle root changes only if a well-formed entry was sent.
* The node has no internal errors, and its memory grows by at most ``GROWN_BYTES_MAX``.
"""

import argparse
import time
from collections import Counter
from contextlib import closing
from random import Random
from threading import Event, Thread

from hypothesis import given
from hypothesis import strategies as st

from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from tests.faults.calls import Client, get, put, status
from tests.faults.forked_nodes import start_and_wait
from tests.faults.hostile_frames import (
    BROKEN,
    FRAMES,
    authenticated_peer,
    decoded,
    is_hello,
    may_write,
    request_root,
)
from tests.faults.memory import MemoryWatch
from tests.faults.raw_peer import RawPeer, cluster_secret
from tests.hypothesis_inputs import seeded_examples

GROWN_BYTES_MAX = 64 << 20
FRAMES_KEPT = 200
EXAMPLES_PER_ROUND = 50
BASELINE = {f"honest{number}": "v" * number for number in range(50)}

_examples = st.lists(
    st.sampled_from(sorted(FRAMES)).flatmap(lambda kind: st.tuples(st.just(kind), FRAMES[kind])),
    min_size=30,
    max_size=150,
)


class Reader:
    """A well-behaved client that reads continuously."""

    def __init__(self, node: NodeProcess) -> None:
        self.count = 0
        self.slowest_s = 0.0
        self.failure: str | None = None
        self._node = node
        self._stopped = Event()
        self._thread = Thread(target=self._work, daemon=True)

    def __enter__(self) -> Reader:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    def _work(self) -> None:
        client = Client(self._node)
        keys = sorted(BASELINE)
        while not self._stopped.wait(0.02):
            key = keys[self.count % len(keys)]
            started_s = time.monotonic()
            try:
                body = client.get(key).body
            except Exception as error:
                self.failure = f"GET {key}: {error!r} after {time.monotonic() - started_s:.2f} s"
                return
            self.slowest_s = max(self.slowest_s, time.monotonic() - started_s)
            if body != BASELINE[key].encode():
                self.failure = f"GET {key} answers {body!r}"
                return
            self.count += 1


class FrameFuzzer:
    """Sends generated frames to one node, and checks how it reacts."""

    def __init__(self, node: NodeProcess, rng: Random) -> None:
        self.sent: Counter[str] = Counter()
        self.invalid_count = 0
        """Frames that are not messages: the node must count at least this many."""
        self._node = node
        self._rng = rng
        self._past_frames: list[bytes] = []
        self._handshake: list[bytes] = []
        self._root = self._settled_root()

    def run_example(self, frames: list[tuple[str, bytes]]) -> None:
        """Run one example."""
        rng = self._rng
        frames += [("replay", rng.choice(self._past_frames)) for _ in range(5) if self._past_frames]
        wrote = False
        with closing(authenticated_peer(self._node)) as peer:
            for kind, frame in frames:
                if not is_hello(frame):
                    peer.send(frame)
                    self._record(kind, frame)
                    wrote |= may_write(frame)
            root = request_root(peer)
            if rng.random() < 0.05:
                self._send_broken_frame(peer)
        if wrote:
            self._root = self._settled_root()
        else:
            assert root == self._root, "the root has changed, and no well-formed entry was sent"
        if rng.random() < 0.02:
            self._replay_handshake()

    def check(self) -> None:
        """Check at the end what the node reports, and what it serves."""
        report = status(self._node)
        assert report["is_ready"]
        assert report["read_only_because"] is None
        assert report["counters"]["internal_errors"] == 0
        assert report["counters"]["frames_refused"] >= self.invalid_count
        assert "Traceback" not in self._node.log.read_text()
        for key, value in BASELINE.items():
            assert get(self._node, key).body == value.encode()

    def _record(self, kind: str, frame: bytes) -> None:
        self.sent[kind] += 1
        self.invalid_count += decoded(frame) is None
        if len(frame) < 10_000:
            self._past_frames.append(frame)
        if len(self._past_frames) > FRAMES_KEPT:
            del self._past_frames[self._rng.randrange(FRAMES_KEPT)]

    def _send_broken_frame(self, peer: RawPeer) -> None:
        kind = self._rng.choice(sorted(BROKEN))
        BROKEN[kind](peer)
        assert peer.is_closed(), f"the node keeps the connection after this: {kind}"
        self.sent[f"no frame: {kind}"] += 1

    def _replay_handshake(self) -> None:
        if not self._handshake:
            with closing(RawPeer(self._node)) as peer:
                peer.shake_hands(cluster_secret(self._node), self._handshake)
        with closing(RawPeer(self._node)) as peer:
            for frame in self._handshake:
                peer.send(frame)
            assert peer.is_closed(), "the node accepts a replayed handshake"
        self.sent["replayed handshake"] += 1

    def _settled_root(self) -> int:
        """Return the Merkle root after a write, which waits until all earlier entries are committed."""
        assert put(self._node, "settled", f"{self.sent.total()}").status in (201, 204)
        with closing(authenticated_peer(self._node)) as peer:
            return request_root(peer)


def fuzz(node: NodeProcess, *, seconds: float, examples: int, rng_seed: int) -> FrameFuzzer:
    """Fuzz for ``seconds`` or ``examples``, whichever ends first. Raises on the first violation."""
    for key, value in BASELINE.items():
        assert put(node, key, value).status == 201
    rng = Random(rng_seed)
    fuzzer, memory, started_s = FrameFuzzer(node, rng), MemoryWatch(node), time.monotonic()
    with Reader(node) as reader:
        while examples > 0 and time.monotonic() - started_s < seconds and reader.failure is None:
            _run_round(fuzzer, min(examples, EXAMPLES_PER_ROUND), rng.getrandbits(32))
            examples -= EXAMPLES_PER_ROUND
            node.check_alive()
            memory.sample(f"{fuzzer.sent.total():,} frames")
    assert reader.failure is None, reader.failure
    fuzzer.check()
    assert reader.count, "no read was served meanwhile"
    print(f"{reader.count:,} honest reads, the slowest {reader.slowest_s:.2f} s")
    print(memory)
    assert memory.grown_bytes < GROWN_BYTES_MAX, "the memory has grown"
    return fuzzer


def _run_round(fuzzer: FrameFuzzer, examples: int, rng_seed: int) -> None:
    @seeded_examples(rng_seed, examples)
    @given(frames=_examples)
    def run_example(frames: list[tuple[str, bytes]]) -> None:
        fuzzer.run_example(frames)

    run_example()


def main() -> None:
    parser = argparse.ArgumentParser(description="Lie to a node as a peer that holds the secret.")
    parser.add_argument(
        "--seconds", type=float, default=1_200, help="begin no round after this (default 1200)"
    )
    parser.add_argument("--examples", type=int, default=1 << 30, help="connections at most")
    parser.add_argument("--rng-seed", type=int, default=int(time.time()))
    arguments = parser.parse_args()
    print(f"--rng-seed {arguments.rng_seed}", flush=True)
    started_s = time.monotonic()
    with LocalCluster(1) as cluster:
        node = cluster.nodes[0]
        start_and_wait(cluster)
        fuzzer = fuzz(
            node, seconds=arguments.seconds, examples=arguments.examples, rng_seed=arguments.rng_seed
        )
        counters = status(node)["counters"]
    for kind, count in sorted(fuzzer.sent.items()):
        print(f"sent     {kind:36} {count:10,}")
    for name, count in sorted(counters.items()):
        if count and not name.startswith(("bytes", "rumors", "exchanges", "recount")):
            print(f"counted  {name:36} {count:10,}")
    print(f"{fuzzer.sent.total():,} frames in {time.monotonic() - started_s:.0f} s, no violation")


if __name__ == "__main__":
    main()
