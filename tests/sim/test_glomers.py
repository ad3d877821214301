"""Gossip Glomers with few nodes and seconds; ``simulation glomers`` plays the whole game."""

import json
import re
from dataclasses import asdict
from pathlib import Path

import pytest

from kvgossip.lab.sim.scheduler import SECOND
from tests.simulation import glomers
from tests.simulation.__main__ import main
from tests.simulation.commands.glomers import FIGURES, PAGE
from tests.simulation.glomers import Game, Score, play, table

SMALL = Game("mail", node_count=7, duration_s=4, rate_per_s=30)


@pytest.fixture(scope="module")
def score() -> Score:
    return play(SMALL)


def test_a_mailed_broadcast_is_visible_everywhere_after_its_window_and_one_link(score: Score) -> None:
    assert score.broadcast_count > 40
    assert score.read_count > 40
    assert (score.lost_count, score.unacknowledged_count) == (0, 0)
    assert 295 < score.visible.median_ms < 400
    assert score.visible.max_ms < 600
    assert score.stable.max_ms <= score.visible.max_ms


def test_every_message_between_servers_is_counted(score: Score) -> None:
    assert score.messages["RumorPush"] == score.messages["RumorAnswer"]
    assert {"Ping", "Hello", "ExchangeOpen", "AggregatePush"} <= score.messages.keys()
    assert score.message_count == sum(score.messages.values()) > score.forming_count > 0


@pytest.mark.parametrize(("message", "per_peer_max"), [("Hello", 7), ("ExchangeOpen", 1.5)])
def test_nodes_that_start_together_send_each_peer_few_messages(
    score: Score, message: str, per_peer_max: float
) -> None:
    """These grow with the square of the cluster size, and decide whether 25 nodes meet challenge 3e."""
    assert score.messages[message] <= per_peer_max * SMALL.node_count * (SMALL.node_count - 1)


@pytest.mark.slow
def test_the_same_game_has_the_same_score(score: Score) -> None:
    assert play(SMALL) == score


@pytest.mark.slow
def test_nothing_is_lost_after_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(glomers, "NEMESIS_US", 2 * SECOND)
    game = Game("mail", node_count=7, duration_s=8, rate_per_s=20, has_partitions=True)
    score = play(game)
    assert score.partition_count == 2
    assert score.dropped_count > 0
    assert score.visible.max_ms > 600, "no broadcast met a partition"
    assert score.lost_count == 0


@pytest.mark.slow
def test_a_lost_broadcast_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without time to recover, some nodes still lack what the partition kept from them."""
    monkeypatch.setattr(glomers, "NEMESIS_US", 2 * SECOND)
    monkeypatch.setattr(glomers, "RECOVERY_US", 0)
    assert play(Game("mail", node_count=7, duration_s=4, rate_per_s=20, has_partitions=True)).lost_count > 0


@pytest.mark.slow
def test_a_report_is_written_in_an_empty_directory(
    score: Score, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tests.simulation.glomers.PLAN", (SMALL,))
    assert main(["glomers", "--report"]) == 0
    assert "\nvisible: the time" in capsys.readouterr().out
    assert table([score]) in Path(PAGE).read_text()
    assert [saved["game"] for saved in json.loads(Path(FIGURES).read_text())] == [asdict(SMALL)]


def test_score_is_formatted_as_a_table_row(score: Score) -> None:
    head, _, row = table([score]).splitlines()
    assert head.count("|") == row.count("|")
    assert re.search(r"\| `mail` \| 0 \| – \|", row)
