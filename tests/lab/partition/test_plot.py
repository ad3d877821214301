"""The plots of a benchmark, drawn from constructed results, and the JSON that is saved beside them."""

import json
import re
from dataclasses import replace
from itertools import combinations, pairwise
from pathlib import Path
from typing import Any

import pytest
from matplotlib.figure import Figure

from kvgossip.cli.lab import partition
from kvgossip.cli.lab.reporting.plot import save_plot
from kvgossip.cli.lab.reporting.plot_scales import positions_of
from kvgossip.cli.lab.reporting.report import describe_setup
from kvgossip.cli.main import main
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.load import HostLoad
from kvgossip.lab.partition.result import BenchmarkResult
from kvgossip.lab.partition.workload import SurvivingWrite
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import ReplicaId
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.lab.partition.results import TUNING, figures, outcome, sweep
from tests.suites import cases

pytestmark = pytest.mark.slow


def drawn(results: list[BenchmarkResult], monkeypatch: pytest.MonkeyPatch, *names: str) -> Figure:
    saved: list[Figure] = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, _: saved.append(figure))
    save_plot(results, Path("unused.png"), metric_names=names)
    return saved[0]


def panels(results: list[BenchmarkResult], monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    return {
        axes.get_title(loc="left") or axes.get_ylabel(): axes for axes in drawn(results, monkeypatch).axes
    }


def series_of(axes: Any) -> list[Any]:
    return [line for line in axes.lines if line.get_marker() != "_"]


def lines_of(axes: Any) -> dict[str, list[float]]:
    return {line.get_label(): list(line.get_ydata()) for line in axes.lines if line.get_label()[0] != "_"}


@pytest.mark.parametrize(
    ("name", "texts", "positions"),
    [
        ("duration", "1m 500ms 2s", [500, 2_000, 60_000]),
        ("bandwidth", "1Mbit 64kbit 1MB/s", [8_000, 125_000, 1_000_000]),
        ("loss", "0% 0.5%", [0, 0.5]),
        ("keys", "1,000 200", [200, 1_000]),
        ("differences", "1% 500", None),
        ("zones", "1 2", None),
        ("rumors", "yes no", None),
    ],
)
def test_values_lie_where_their_units_put_them(name: str, texts: str, positions: list[float] | None) -> None:
    found = positions_of(name, texts.split())
    assert (found and list(found.values())) == positions


@pytest.mark.parametrize(
    ("varied", "scale", "xs"),
    [
        ({"duration": "30s,2s,10s"}, "linear", [2_000, 10_000, 30_000]),
        ({"keys": "100,200,20000"}, "log", [100, 200, 20_000]),
        ({"nodes": "2,4,8"}, "log", [2, 4, 8]),
        ({"nodes": "3,6,9"}, "linear", [3, 6, 9]),
        ({"loss": "0%,0.1%,10%"}, "symlog", [0, 0.1, 10]),
        ({"differences": "10%,400"}, "linear", [200, 400]),
    ],
)
def test_a_numeric_axis_is_to_scale(varied, scale, xs, monkeypatch):
    axes = drawn(sweep(varied), monkeypatch).axes[0]
    assert (axes.get_xscale(), list(axes.lines[0].get_xdata())) == (scale, xs)
    assert axes.get_xlim()[0] < xs[0] < xs[-1] < axes.get_xlim()[1]


@pytest.mark.parametrize(("lowest", "scale"), [(0, "linear"), (0.1, "log")])
def test_an_axis_that_spans_decades_is_logarithmic_unless_it_has_a_zero(lowest, scale, monkeypatch):
    small, large = sweep({"keys": "10,1000"})
    results = [replace(small, runs=[figures(1) | {"search_s": lowest}]), replace(large, runs=[figures(100)])]
    (axes,) = drawn(results, monkeypatch, "search_s").axes
    assert (axes.get_yscale(), "log scale" in axes.get_ylabel()) == (scale, scale == "log")
    assert axes.get_ylim()[0] <= lowest


def test_categories_get_unconnected_medians_with_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    medians, whisker, _ = panels(sweep({"mechanism": "log,rumors"}), monkeypatch)["Time to converge"].lines
    assert (list(medians.get_ydata()), medians.get_linestyle()) == ([0.6, 1.2], "None")
    assert list(whisker.get_ydata()) == pytest.approx([0.54, 0.78])


@pytest.mark.parametrize(
    ("texts", "rotation"), [("gossip,anti-entropy", 0), ("log,rumors-and-log,anti-entropy", 45)]
)
def test_categories_are_rotated_only_if_neighbors_would_collide(texts, rotation, monkeypatch):
    labels = panels(sweep({"mechanism": texts}), monkeypatch)["Time to converge"].get_xticklabels()
    assert {label.get_rotation() for label in labels} == {rotation}


@pytest.mark.parametrize(
    ("node_count", "labels"),
    [
        (8, [f"n{node + 1} (side {node // 4 + 1})" for node in range(8)]),
        (9, ["side 1 (4 nodes)", "side 2 (5 nodes)"]),
    ],
)
def test_one_run_has_a_line_for_each_node_or_side(node_count, labels, monkeypatch):
    run, dot = outcome(node_count), Dot(ReplicaId(1), 1)
    run.lacked = [[SurvivingWrite(0, run.workload.name_at(0), dot, 100)]] * node_count
    run.acknowledged_at_s[dot] = 0.5
    shown = panels([replace(sweep({})[0], outcomes=[run] * 3)], monkeypatch)
    for title, ends in (("Writes that each node lacks", (0, 1)), ("After the partition (estimate)", (1, 0))):
        lines = lines_of(shown[title])
        assert {label: (counts[0], counts[-1]) for label, counts in lines.items()} == dict.fromkeys(
            labels, ends
        )
    layers = shown["Writes delivered in total (and 200 duplicates)"].collections
    assert [each.get_label().split(":")[0] for each in layers] == [
        "gossip",
        "anti-entropy (Merkle tree)",
    ]


def text_of(results: list[BenchmarkResult], monkeypatch: pytest.MonkeyPatch) -> str:
    return " ".join(each.get_text() for each in drawn(results, monkeypatch).texts)


@pytest.mark.parametrize(
    ("varied", "clusters", "phrase"),
    [
        ({}, [(5, 2)], "5 local nodes using gossip with fan-out 2"),
        ({"keys": "10,20"}, [(3, None)] * 2, "3 local nodes using gossip with fan-out 3"),
        ({"split": "1+1,2+2"}, [(2, None), (4, None)], "2 or 4 local nodes using gossip with fan-out 3"),
        ({"fanout": "1,2,3"}, [(4, 1), (4, 2), (4, 3)], "4 local nodes using gossip with fan-out 1, 2 or 3"),
    ],
)
def test_a_heal_plot_and_a_sweep_report_name_the_nodes_and_the_mechanism(
    varied, clusters, phrase, monkeypatch
):
    results = []
    for result, (node_count, fanout) in zip(sweep(varied), clusters, strict=True):
        gossip = {"mechanism": "rumors", "fanout": fanout, "own_fanout": fanout} if fanout else {}
        run = replace(outcome(node_count), tunings=[TUNING | gossip] * node_count)
        results.append(replace(result, outcomes=[run] * 3))
    assert phrase in (describe_setup(results) if varied else text_of(results, monkeypatch))


@pytest.mark.parametrize(
    ("by_gossip", "deliveries"),
    [
        (0, "all of the missing writes."),
        (1, "over 99% of the missing writes, and gossip under 1%."),
        (250, "80% of the missing writes, and gossip 20%."),
    ],
)
def test_one_run_says_how_many_keys_differed_and_what_healed_them(by_gossip, deliveries, monkeypatch):
    run, dot = outcome(), Dot(ReplicaId(1), 1)
    run.lacked = [[SurvivingWrite(0, run.workload.name_at(0), dot, 100)]] * 2
    run.acknowledged_at_s[dot] = 0.5
    run.received["rumors", "entries"] = by_gossip
    text = text_of([replace(sweep({})[0], outcomes=[run] * 3)], monkeypatch)
    assert f"1 of 2,000 keys differed. Anti-entropy (Merkle tree) delivered {deliveries}" in text


def test_the_phases_of_a_short_heal_are_not_rounded_to_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    run = outcome()
    run.converged_s, run.samples = 0.006, [each._replace(at_s=each.at_s / 100) for each in run.samples]
    (legend,) = drawn([replace(sweep({})[0], outcomes=[run] * 3)], monkeypatch).legends
    texts = [each.get_text() for each in (legend.get_title(), *legend.get_texts())]
    assert texts == [
        "Time to converge: 0.006 s",
        "reconnecting: 0.002 s",
        "waiting for anti-entropy: 0.001 s",
        "transferring the missing writes: 0.003 s",
    ]


PARAMETERS = {"nodes": "4,8,16", "fanout": "1,2,3", "loss": "0%,5%", "profile": "lan,wan"}


@cases(("count", "facet_count"), [(1, 1), (2, 1), (3, 2), (4, 4)], ci=2)
def test_a_sweep_shows_time_and_traffic_of_every_point_and_no_prose(count, facet_count, monkeypatch):
    results = sweep(dict(list(PARAMETERS.items())[:count]))
    figure = drawn(results, monkeypatch)
    assert not figure.texts
    times, sizes = figure.axes[:facet_count], figure.axes[facet_count:]
    for row, name, title in ((times, "converged_s", "Time to"), (sizes, "sent_bytes", "Traffic between")):
        assert row[0].get_ylabel().startswith(title)
        assert len({axes.get_ylim() for axes in row}) == 1
        assert len({axes.get_title() for axes in row}) == facet_count
        # The points are ordered by x, then by series, and then by facet.
        series = [series_of(axes) for axes in row]
        shown = [
            each[index].get_ydata()[x] for x in range(3) for index in range(len(series[0])) for each in series
        ]
        assert shown == [result.runs[1][name] for result in results]
    labels = [[each.get_text() for each in (legend.get_title(), *legend.texts)] for legend in figure.legends]
    assert labels == [["Fan-out", "1", "2", "3"]] * (count > 1)


def test_equal_series_do_not_hide_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    results = sweep({"nodes": "4,8", "fanout": "1,2,3,4,5,6,7,8,9,10"})
    results = [replace(each, runs=[figures(1)]) for each in results]
    figure = drawn(results, monkeypatch)
    figure.draw_without_rendering()
    lines = series_of(figure.axes[0])
    xs = [line.get_transform().transform(line.get_xydata()[0])[0] * 72 / figure.dpi for line in lines]
    assert all(right - left > lines[0].get_markersize() for left, right in pairwise(xs))
    assert xs[0] > figure.axes[0].bbox.x0 * 72 / figure.dpi
    assert (len({line.get_marker() for line in lines}), len({line.get_linestyle() for line in lines})) == (
        10,
        4,
    )


def test_a_simulated_sweep_says_so_and_shows_the_traffic_on_its_link(monkeypatch: pytest.MonkeyPatch) -> None:
    runs = [figures(1) | {"link_bytes": 1e3}]
    results = [replace(each, runs=runs, is_simulated=True) for each in sweep({"nodes": "2,4"})]
    assert list(panels(results, monkeypatch)) == [
        "Time to converge\n(simulated)",
        "Traffic on the link\n(simulated)",
    ]


def test_other_metrics_can_be_chosen(monkeypatch: pytest.MonkeyPatch) -> None:
    latency, link = drawn(sweep({"nodes": "2,4"}), monkeypatch, "replication_p50_ms", "link_bytes").axes
    assert (latency.get_ylabel(), list(latency.lines[0].get_ydata())) == ("Replication latency, p50", [2, 4])
    assert link.get_title() == "not measured"


def test_of_two_parameters_the_numeric_one_gets_the_axis(monkeypatch: pytest.MonkeyPatch) -> None:
    incomplete = sweep({"mechanism": "log,rumors", "nodes": "4,8"})[:3]
    lines = series_of(panels(incomplete, monkeypatch)["Time to converge"])
    assert [list(line.get_ydata()) for line in lines] == [[0.6, 1.2], [pytest.approx(1.8)]]


@pytest.mark.parametrize(
    "varied", [{}, {"write-rate": "1,2,3,900,950,1000", "duration": "1s,2s"}, PARAMETERS]
)
def test_no_text_overlaps_and_the_link_of_a_heal_is_described(varied, monkeypatch):
    figure = drawn(sweep(varied, LinkShape(0.13, loss=0.05)), monkeypatch)
    figure.draw_without_rendering()
    labels = figure.axes[0].get_xticklabels() if varied else []
    ticks = [label for label in labels if label.get_text()[:1].strip()]  # the upper row
    titles = [axes.title for axes in figure.axes if axes.get_title()]
    parts = (*figure.texts, *figure.legends, *ticks, *titles, *figure.axes)
    boxes = [each.get_window_extent() for each in parts]
    assert not any(one.overlaps(other) for one, other in combinations(boxes, 2))
    assert all(0 <= box.x0 < box.x1 <= figure.bbox.x1 for box in boxes)
    text = " ".join(each.get_text() for each in figure.texts)
    assert varied or re.search("emulated link: .*130 ms RTT.* CUBIC is far slower", text)


def test_a_sweep_keeps_its_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    results = sweep({"nodes": "2,4"})
    results[0].outcomes[0].verification.wrong_count = 1
    assert text_of(results, monkeypatch) == "WARNING: the verification FAILED."


def test_all_caveats_together_take_two_lines(monkeypatch):
    (result,) = sweep({}, LinkShape(0.13, loss=0.05))
    result.outcomes[0].host_load = HostLoad(2, 20.0, 0.8)
    result.outcomes[0].verification.wrong_count = 1
    figure = drawn([replace(result, is_simulated=True)], monkeypatch)
    below = [each for each in figure.texts if each.get_position()[1] < 0.5]
    assert [each.get_text().split()[0] for each in below] == ["CPU", "WARNING:"]


@pytest.fixture
def interrupted(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The command line of a sweep that fails after its first run. It ends with ``--plot``."""

    async def measure(_scenarios: object, _count: int, outcomes: list[list[object]], *_: object) -> None:
        outcomes[0].append(outcome())
        raise CommandError("the node is gone")

    monkeypatch.setattr(partition, "_measure", measure)
    monkeypatch.setattr(partition, "figures_of", lambda _, **__: figures(1))
    monkeypatch.setattr(Figure, "savefig", lambda _, path: path.write_text("plot"))
    return ["bench", "partition", "--vary", "nodes=2,3", "--plot"]


def test_one_incomplete_sweep_gives_table_plot_and_json(interrupted, tmp_path, capsys):
    for _ in range(2):
        assert main([*interrupted, str(tmp_path / "a.png")]) == ExitCode.FAILURE
    assert "CONVERGE" in capsys.readouterr().out
    assert {path.name for path in tmp_path.iterdir()} == {"a.png", "a.json"}
    saved = json.loads((tmp_path / "a.json").read_text())
    assert (saved["is_complete"], saved["points"][0]["values"]) == (False, {"nodes": "2"})


@pytest.mark.parametrize(
    "content", [b"", b"\xff", b"[]", b'{"benchmark": "partition"}', b'{"plot": "a.svg"}']
)
def test_an_unrelated_json_file_is_kept(content, interrupted, tmp_path, capsys):
    (tmp_path / "a.json").write_bytes(content)
    (tmp_path / "a.png").touch()
    main([*interrupted, str(tmp_path / "a.png")])
    assert (tmp_path / "a.json").read_bytes() == content
    assert json.loads((tmp_path / "a-2.json").read_text())["plot"] == "a.png"
    assert "a-2.json" in capsys.readouterr().err


def test_json_that_is_redirected_beside_the_plot_is_saved_identically(interrupted, tmp_path, capsys):
    (tmp_path / "a.json").touch()
    main([*interrupted, str(tmp_path / "a.png"), "-o", "json"])
    assert (tmp_path / "a.json").read_text() == capsys.readouterr().out
