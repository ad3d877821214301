"""How often entries cross between zones: the checker, and the experiment."""

from pathlib import Path

import pytest

from kvgossip.lab.sim.experiments.markdown import format_sample
from kvgossip.lab.sim.experiments.result import summarize
from kvgossip.model.crdt.value import Value
from tests.sim.scripted_history import KV, ScriptedHistory, dot, kv
from tests.simulation.__main__ import main
from tests.simulation.checkers.writes_cross_once import WritesCrossOnce
from tests.simulation.experiments import cross_zone, report
from tests.simulation.world.checker import Violation
from tests.simulation.world.frames import FrameContents

PUSH, GIVE = (FrameContents(name, entries=((KV, kv(dot(1, 1), 10, b"a")),)) for name in ("RumorPush", "Give"))


def written_at_n1(*, is_steady: bool) -> WritesCrossOnce:
    """n1 is alone in its zone; n2 and n3 are in another."""
    script = ScriptedHistory(WritesCrossOnce)
    script.oracle.zones.update(n1="a", n2="b", n3="b")
    script.invoke(1, KV, b"a")
    assert isinstance(script.checker, WritesCrossOnce)
    if is_steady:
        script.checker.on_steady_write("n1", Value(b"a"))
    return script.checker


def test_in_steady_state_a_write_is_pushed_into_a_zone_only_once() -> None:
    checker = written_at_n1(is_steady=True)
    checker.on_sent("n1", PUSH, "n2")
    checker.on_sent("n2", PUSH, "n3")
    assert checker.crossings == 1
    with pytest.raises(Violation, match=r"copy 2 .*zone a.*zone b"):
        checker.on_sent("n1", PUSH, "n3")


def test_anti_entropy_may_add_one_copy_of_a_write_that_is_on_its_way() -> None:
    checker = written_at_n1(is_steady=True)
    checker.on_sent("n1", PUSH, "n2")
    checker.on_sent("n1", GIVE, "n2")
    with pytest.raises(Violation, match="copy 3"):
        checker.on_sent("n1", GIVE, "n3")


def test_under_faults_a_writer_may_retry_but_gossip_stays_in_its_zone() -> None:
    checker = written_at_n1(is_steady=False)
    for receiver in ("n2", "n3", "n2"):
        checker.on_sent("n1", PUSH, receiver)
    checker.on_sent("n1", GIVE, "n3")
    checker.on_sent("n3", PUSH, "n1")
    with pytest.raises(Violation, match="only from gossip"):
        checker.on_sent("n2", PUSH, "n1")


@pytest.mark.slow
def test_entry_crosses_zones_about_once_and_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cross_zone, "KEYS", 100)
    assert main(["crossings", "--zones", "2", "--seeds", "1", "--out", str(tmp_path)]) == 0
    results = report.read_all(tmp_path)
    (row,) = results["crossings"].rows
    assert {name: 1 <= sample.mean <= 1.1 for name, sample in row.figures.items()} == dict.fromkeys(
        cross_zone.METRICS, True
    )
    assert "## Traffic between zones" in report.page(results, ".")


def test_a_table_shows_the_median_if_the_experiment_asks_for_it() -> None:
    assert format_sample(summarize([1, 1, 4])) == "2 (1–4)"
    assert format_sample(summarize([1, 1, 4], with_median=True)) == "1 (1–4)"


def test_single_zone_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["crossings", "--zones", "1"])
    assert "numbers from 2 to 8" in capsys.readouterr().err
