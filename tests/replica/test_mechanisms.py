"""The setting ``mechanism`` decides how writes travel, and the status says how they did."""

from kvgossip.config import Mechanism, Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.network import WanLink
from tests.suites import cases

SIZES = (10, 10, 10, 300_000)


@cases(
    ("mechanism", "zones", "expected"),
    [
        (Mechanism.RUMORS, (), {"rumors": 8}),
        (Mechanism.ANTI_ENTROPY, (), {"anti-entropy": 8}),
        (Mechanism.ANTI_ENTROPY, ("a", "b", "b"), {"anti-entropy": 8}),
    ],
    quick=1,
)
def test_each_entry_is_counted_once_for_the_mechanism_that_delivered_it(mechanism, zones, expected):
    link = WanLink(5_000, 10**8) if zones else None
    harness = Harness(3, 0, Tuning(mechanism=mechanism), zones=zones, wan_link=link)
    keys = [make_key(Kind.KV, b"%d" % number) for number in range(len(SIZES))]
    for key, size in zip(keys, SIZES, strict=True):
        harness.cluster.requests.write(harness.nodes[0], key, Value(bytes(size)), None, lambda _: None)
    assert harness.wait(lambda: all(harness.has_key(n, key) for n in harness.nodes for key in keys), 120_000)
    harness.run(500)

    def total(name, field):
        return sum(getattr(node.running.status().received[name], field) for node in harness.nodes)

    names = ("rumors", "anti-entropy")
    assert {name: total(name, "entries") for name in names if total(name, "entries")} == expected
    assert 2 * sum(SIZES) < sum(total(name, "bytes") for name in names) < 2.1 * sum(SIZES)
    assert (harness.count("rumors_sent") == 0) == (mechanism is Mechanism.ANTI_ENTROPY)
    for name, counter in (("rumors", "rumors_sent"),):
        assert total(name, "entries") + total(name, "duplicates") == harness.count(counter)
