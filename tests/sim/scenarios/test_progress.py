"""``simulation progress``: hot keys advance over every route, and a stall is reported."""

import pytest

from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Kind, make_key
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import RumorPush
from tests.simulation.__main__ import main
from tests.simulation.experiment_runner import run_experiment
from tests.simulation.experiments.harness import Harness
from tests.simulation.mutants import MUTANTS
from tests.simulation.spread import ring_faults, single_faults
from tests.simulation.world.network import WanLink

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("route", "seed"),
    [
        ("gossip", 3),
        ("arcs", 0),
        ("log", 2),
        ("groups", 1),
        ("rumors", 2),
        ("gateways", 3),
        ("relays", 1),
        ("anti_entropy", 1),
    ],
)
def test_keys_advance_over_every_route(route: str, seed: int) -> None:
    outcome = run_experiment(route, seed)
    assert outcome.violation is None, outcome.violation
    assert outcome.metrics["versions"] >= 20


@pytest.mark.parametrize(
    "fault",
    [*(fault.__name__ for fault in single_faults.FAULTS), *ring_faults.EXPERIMENTS],
)
def test_rumors_repair_a_single_fault(fault: str) -> None:
    for seed in sorted({0, 1, *(mutant.first_seed for mutant in MUTANTS if mutant.experiment == fault)}):
        assert run_experiment(fault, seed).violation is None, seed


def test_large_values_regain_their_speed_after_the_round_trip_has_grown() -> None:
    harness = Harness(2, seed=0, wan_link=WanLink(5 * MS, 100_000_000))
    writer, reader = harness.nodes
    harness.network.zones.update({writer.address: "a", reader.address: "b"})

    def replicate(name: bytes) -> int | None:
        key = make_key(Kind.KV, name)
        harness.cluster.requests.write(writer, key, Value(bytes(1 << 20)), None, lambda _: None)
        return harness.wait(lambda: harness.has_key(reader, key), 20_000)

    replicate(b"before")
    harness.network.wan_link = WanLink(250 * MS, 100_000_000)
    replicate(b"during")
    assert replicate(b"after") < 2_000  # two chunks per round trip would take over 4 s


def test_stall_is_reported_with_its_parameters(capfd: pytest.CaptureFixture[str]) -> None:
    command = ["progress", "gateways", "--first", "5", "--seeds", "1"]
    assert main([*command, "--mutant", "offered-version-not-kept"]) == 1
    out = capfd.readouterr().out
    assert "seed 5: KeysAdvance is broken: " in out
    assert "round trip 500 ms, 32000 bytes/s" in out
    assert f"again: python -m tests.simulation {' '.join(command)}" in out


@pytest.mark.parametrize("zones", [(), ("a", "b")], ids=["rumors", "zones"])
def test_a_hot_key_takes_one_place_in_the_window_of_offers(zones: tuple[str, ...]) -> None:
    link = WanLink(100 * MS, 32_000, queue_us_max=60_000 * MS, has_send_queue=True)
    harness = Harness(2, seed=0, zones=zones, wan_link=link)
    writer, reader = harness.nodes
    harness.network.zones.update({writer.address: "a", reader.address: "b"})
    hot, cold = make_key(Kind.KV, b"hot"), make_key(Kind.KV, b"cold")
    offered: list[bytes] = []

    def record_offers(source: Address, _target: Address, data: bytes, _arrival_us: int | None) -> None:
        if source == writer.address and isinstance(push := decode(data), RumorPush):
            offered.extend(offer.key for offer in push.offers)

    harness.network.on_frame = record_offers
    for number, key in enumerate([*[hot] * 10, cold]):  # all within the first transfer, which takes 3 s
        harness.cluster.requests.write(writer, key, Value(bytes([number]) * 100_000), None, lambda _: None)
        harness.run(50)
    assert offered == [hot, cold]
    assert (
        harness.wait(lambda: reader.running.rows.get(hot) == writer.running.rows.get(hot), 20_000) is not None
    )
