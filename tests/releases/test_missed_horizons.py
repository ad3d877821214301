"""Two nodes that are both behind a GC horizon, of which one may run a release that does not say which.

The third node, which has the horizon's writes, is unreachable for a minute.
"""

import pytest

from kvgossip.protocol.anti_entropy.scheduler import BUSY_RETRY_MS
from kvgossip.wire import codec, messages
from tests.releases.in_process import Version
from tests.releases.release import CURRENT, RELEASES

pytestmark = pytest.mark.long

WITHOUT_LATEST_HORIZON = RELEASES[14]  # 0.15.0


@pytest.fixture(scope="module")
def versions(shared) -> dict[str, Version]:
    return {"old": Version(WITHOUT_LATEST_HORIZON.build(shared)), "new": Version(CURRENT)}


@pytest.mark.every_case
@pytest.mark.parametrize("stop_together", [False, True])
@pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old"), ("new", "new")])
def test_nodes_that_stay_behind_pause_between_exchanges_and_catch_up_later(
    versions, first, second, stop_together
) -> None:
    def start(version: str, name: str, **options):
        harness = versions[version].harness
        tuning = harness.with_tuning(frontier_interval_ms=2_000)
        return harness.ManualReplica(name, seeds=["p"], tuning=tuning, **options)

    harness = versions["new"].harness
    run, key = harness.run, harness.kv("k")
    p, q, r = start("new", "p"), start(first, "q"), start(second, "r")
    p.write(key, b"v")
    run([p, q, r], 3_000)

    def stop(node, others: list) -> None:
        node.replica.leave(node.now, will_return=True)
        node.pump()
        run([node, *others], 1_000)

    def collect(nodes: list) -> None:
        p.write(harness.kv("other"), None)
        run(nodes, 8_000)
        assert p.replica.gc_status().tombstone_count == 0

    stop(q, [p, r])
    if not stop_together:
        collect([p, r])
    stop(r, [p])
    p.write(key, None)
    collect([p])

    q = start(first, "q", store=q.store.reopen(), start=2, wall_ms=p.now.wall_ms)
    r = start(second, "r", store=r.store.reopen(), start=2, wall_ms=p.now.wall_ms)
    opened = []

    def is_exchange_with_p(send) -> bool:
        """They hear of the horizon from p, whose own exchanges they decline, and cannot open one with it."""
        if not isinstance(codec.decode(send.data), messages.ExchangeOpen):
            return False
        opened.append(send.to)
        return send.to == p.address

    horizon = messages.FrontierShare(p.replica._components.horizon_state.latest.encode())
    run([p, q, r], 1_000, drops=is_exchange_with_p)
    for node in (q, r):
        node.receive_bytes(p, codec.encode(horizon))
    run([q, r], 1_000)
    opened.clear()
    run([q, r], 60_000, drops=is_exchange_with_p)
    assert q.replica.gc_status().is_behind
    assert r.replica.gc_status().is_behind
    # If their effective horizons differ, one of them declines the other's exchanges, which are retried.
    pause_ms = q.tuning.exchange_interval_ms // 2 if stop_together else BUSY_RETRY_MS
    assert max(opened.count(q.address), opened.count(r.address)) <= 60_000 // pause_ms

    run([p, q, r], 60_000)
    assert len(harness.roots([p, q, r])) == 1
    assert not any(node.replica.gc_status().is_behind or node.replica.get(key) for node in (p, q, r))
