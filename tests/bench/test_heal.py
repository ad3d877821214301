"""``python -m bench heal`` times values rather than counts, and reports timeouts as such."""

import re
from collections.abc import Sequence
from pathlib import Path
from random import Random
from threading import Event
from types import SimpleNamespace

import pytest

from bench.healing import command, convergence, trials
from bench.healing.agreement import AgreementPlan, Heal, summarize_agreement
from bench.healing.convergence import Convergence, choose_sample, wait_for_values
from bench.healing.store import REQUEST_TIMEOUT_S, Store, Values
from bench.healing.stores import Etcd, Garage, Redis
from bench.healing.trials import Plan, Series, Trial, partition_lengths
from bench.reporting.heal import draw_heal
from bench.reporting.report import render_full_report, render_page

VALUES = {f"k{number:05}": f"v{number}" for number in range(3_000)}
SAMPLE = choose_sample(list(VALUES), Random(1))
UNSAMPLED = min(VALUES.keys() - set(SAMPLE))
READ_S_PER_KEY = 0.000_1


class ScriptedStore(Store):
    """Its third node returns a stale value for each key until that key's time, on a clock of its own."""

    batch_keys = 1_000

    def __init__(self, right_at_s: dict[str, float]) -> None:
        super().__init__(["n1", "n2", "n3"], Event())
        self.right_at_s = right_at_s
        self.now_s = 0.0
        self.keys_read_early = 0
        self.written: dict[str, dict[str, str]] = {}

    def start(self) -> None:
        pass

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def write(self, node: str, values: Values) -> None:
        self.written.setdefault(node, {}).update(values)

    def read(self, node: str, keys: Sequence[str]) -> Values:
        self.now_s += READ_S_PER_KEY * len(keys)
        self.keys_read_early += len(keys) * (self.now_s < 5)
        late = self.right_at_s if node == "n3" else {}
        return {key: VALUES[key] if self.now_s >= late.get(key, 0) else "stale" for key in keys}


def wait(store: ScriptedStore, monkeypatch: pytest.MonkeyPatch) -> Convergence | None:
    monkeypatch.setattr(convergence, "time", SimpleNamespace(monotonic=lambda: store.now_s))
    return wait_for_values(store, VALUES, SAMPLE, healed_s=0, timeout_s=30)


def test_reading_all_values_is_neither_timed_nor_done_during_the_heal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = ScriptedStore(dict.fromkeys(VALUES, 5.0))
    heal_s, verified_s = wait(store, monkeypatch)
    assert 5 <= heal_s < 5.15
    assert verified_s - heal_s == pytest.approx(3 * len(VALUES) * READ_S_PER_KEY)
    assert store.keys_read_early < 400


def test_a_wrong_value_outside_the_sample_extends_the_heal(monkeypatch: pytest.MonkeyPatch) -> None:
    assert 9 <= wait(ScriptedStore({UNSAMPLED: 9.0}), monkeypatch).heal_s < 9.2


@pytest.mark.parametrize("key", [SAMPLE[50], UNSAMPLED])
def test_one_value_that_stays_wrong_is_a_timeout(key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert wait(ScriptedStore({key: 31.0}), monkeypatch) is None


@pytest.mark.parametrize(("writers", "shares"), [(["n1"], [3_000]), (["n1", "n3"], [1_500, 1_500])])
def test_every_key_is_written_once_however_many_sides_accept(writers: list[str], shares: list[int]) -> None:
    store = ScriptedStore({})
    trials._write(store, writers, VALUES)
    assert [len(store.written[node]) for node in writers] == shares
    assert {key: value for each in store.written.values() for key, value in each.items()} == VALUES


def test_lengths_follow_the_seed_and_cover_the_range() -> None:
    lengths = partition_lengths(5, 10, 25, seed=1)
    assert lengths == partition_lengths(5, 10, 25, seed=1) != partition_lengths(5, 10, 25, seed=2)
    assert [(seconds - 10) // 3 for seconds in sorted(lengths)] == [0, 1, 2, 3, 4]


def test_a_missing_store_is_left_out_with_advice(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert [store.name for store in command._installed(["kvgossip", "garage"])] == ["kvgossip"]
    assert "-c conda-forge garage" in capsys.readouterr().err


def result_with_timeouts() -> dict[str, object]:
    def series(store: type[Store], times: list[float | None], partition_s: float) -> Series:
        runs = [
            Trial(10, partition_s, 1, True, store is Garage, 9, each, each and each + 1) for each in times
        ]
        return Series(store, "1.2.3", 100, runs)

    measured = [series(Redis, [None, 0.5, 2.0], 10), series(Garage, [None, 3.0, None], 12)]
    return command.summarize(measured, Plan(100, [10, 10, 10], timeout_s=60, seed=1))


@pytest.mark.linux
def test_the_table_has_timeouts_versions_and_extended_partitions() -> None:
    results = {"heal": result_with_timeouts()}
    for text in (render_page("<!-- bench heal -->\n<!-- end -->", results), render_full_report(results)):
        assert "| Redis | 100 | primary only | 2.0 s | 0.50 s to over 60 s | 3.0 s |" in text
        assert "| Garage | 100 | both sides | over 60 s | 3.0 s to over 60 s | – |" in text
        assert f"| Redis | 1.2.3 | {Redis.settings} |" in text
        assert re.search(r"Garage extended 3 .* 2\.0 s", text)
        assert "to Redis extended" not in text


@pytest.mark.slow
@pytest.mark.linux
def test_the_plot_labels_a_median_that_is_a_timeout(tmp_path: Path) -> None:
    draw_heal(result_with_timeouts(), tmp_path / "heal.svg")
    assert "over 60 s" in (tmp_path / "heal.svg").read_text()
    assert "of 100 keys" in (tmp_path / "heal.svg").read_text()


@pytest.mark.parametrize(
    ("kind", "node", "planned_s", "timeout_s"),
    [
        (Etcd, 2, 0.5, 0.25),
        (Etcd, 2, 20, 3),
        (Etcd, 0, 0.5, REQUEST_TIMEOUT_S),
        (Garage, 2, 0.5, REQUEST_TIMEOUT_S),
    ],
)
def test_only_a_write_that_waits_for_a_quorum_is_given_up_within_the_partition(
    kind: type[Store], node: int, planned_s: float, timeout_s: float
) -> None:
    store, timeouts = kind(["n1", "n2", "n3"], Event()), []
    store.write = lambda _node, _values, timeout_s: timeouts.append(timeout_s)
    trials._accepts_write(store, store.nodes[node], "key", planned_s)
    assert timeouts == [timeout_s]


@pytest.mark.linux
def test_short_partitions_have_a_median_for_each_length() -> None:
    plan = Plan(100, [0.5, 2] * 3, timeout_s=60, seed=1)
    times = zip(plan.partitions_s, [0.1, None, 0.9, 1.0, 0.2, None], strict=True)
    runs = [Trial(length, length + 0.3, 0.1, True, False, 9, heal_s, heal_s) for length, heal_s in times]
    results = {"heal-short": command.summarize([Series(Redis, "1.2.3", 100, runs)], plan, "heal-short")}
    for text in (
        render_page("<!-- bench heal-short -->\n<!-- end -->", results),
        render_full_report(results),
    ):
        assert "| Redis 1.2.3 | 0.20 s | over 60 s |" in text
        assert "medians of 3 runs" in text
        assert re.search(r"3 of 6 .* 0\.3 s", text)


@pytest.mark.linux
def test_agreement_compares_medians_of_the_same_length_in_both_directions() -> None:
    def heals(short_s: float, long_s: float) -> list[Heal]:
        medians = ((0.5, short_s), (20, long_s))
        return [
            Heal(length, length, seconds * factor) for factor in (9, 1, 0.5) for length, seconds in medians
        ]

    measured = {"iptables": heals(0.9, 0.1), "fault_rules": heals(0.8, 0.1), "simulator": heals(0.2, 0.4)}
    results = {"heal-agreement": summarize_agreement(measured, AgreementPlan([0.5, 20], 3, 60, seed=1))}
    page = render_page("<!-- bench heal-agreement -->\n<!-- end -->", results)
    for text in (page, render_full_report(results)):
        assert "| 0.5 s | 0.90 s | 0.80 s (-0.10) | 0.20 s (-0.70) |" in text
        assert "| 20 s | 0.10 s | 0.10 s (+0.00) | 0.40 s (+0.30) |" in text
        assert "at most 0.70 s" in text
        assert "too long" not in text
