"""A run as an HTML file: it loads nothing, shows what happened, and is the same for the same seed."""

import json
import re
from pathlib import Path

import pytest

from tests.sim.shared_runs import run_once
from tests.simulation.__main__ import main
from tests.simulation.case import Case
from tests.simulation.recording import FROZEN, TEMPLATE, UNKNOWN_KIND, Recording, page, record

pytestmark = pytest.mark.slow

SEED = 20
"""A short run with partitions."""
SEED_WITH_JOINS = 17
BYTES_MAX = 2 << 20
LOADS = r"https?:|\b(src|href)\s*=|@import|url\(|fetch\(|import\(|XMLHttpRequest|WebSocket"


@pytest.fixture(scope="module")
def recording() -> Recording:
    return record(SEED)


@pytest.fixture(scope="module")
def text(recording: Recording) -> str:
    return page(recording)


def test_page_is_complete_and_self_contained(text: str) -> None:
    assert len(text.encode()) < BYTES_MAX
    assert text.rstrip().endswith("</html>")
    assert not re.search(LOADS, text)


def test_page_embeds_the_recording(text: str, recording: Recording) -> None:
    found = re.search(r'<script id="data" type="application/json">(.*?)</script>', text, re.DOTALL)
    assert found is not None
    data = json.loads(found[1])
    assert data == json.loads(json.dumps(recording.as_dict()))


def test_embedded_text_cannot_close_the_script_element() -> None:
    text = page(Recording(0, broken="</script><script>alert(1)</script>"))
    assert text.count("</script>") == TEMPLATE.read_text().count("</script>")


@pytest.mark.nightly
def test_recording_does_not_change_the_trace(recording: Recording) -> None:
    assert recording.trace == run_once(Case(SEED)).trace


def test_events_are_ordered_and_within_the_run(recording: Recording) -> None:
    assert len(recording.frames) % 5 == 0
    since, sources, targets, kinds, delays = (recording.frames[i::5] for i in range(5))
    assert min(since) >= 0
    assert sum(since) <= recording.duration
    nodes = range(len(recording.nodes))
    assert {*sources, *targets} <= {*nodes}
    assert all(source != target for source, target in zip(sources, targets, strict=True))
    assert {*kinds} == {*range(len(recording.kinds))}
    assert min(delays) == -1, "the partitions of this seed drop something"
    for items in (recording.states, recording.roots, recording.cuts, recording.residue, recording.events):
        times = [item[0] for item in items]
        assert times == sorted(times)
        assert times
        assert times[-1] <= recording.duration
    assert all(0 <= state <= FROZEN for _, _, state in recording.states)


@pytest.mark.nightly
def test_recording_includes_joining_nodes_and_unknown_frames() -> None:
    recording = record(SEED_WITH_JOINS)
    assert recording.broken == ""
    assert {"join", "strange-version"} <= {kind for kind, _, _ in recording.faults}
    assert UNKNOWN_KIND in recording.kinds
    assert len({node for _, node, _ in recording.states}) == len(recording.nodes)


def test_recording_ends_healed_and_converged(recording: Recording) -> None:
    assert recording.broken == ""
    assert recording.cuts[-1][1] == []
    roots = {node: root for at, node, root in recording.roots if at <= recording.settled}
    assert len(set(roots.values())) == 1, "later on one node may be forgetting what the others still have"
    assert max(residue for _, residue in recording.residue) > 100
    assert recording.residue[-1][1] == 0
    assert recording.healed <= recording.settled <= recording.duration


def test_blocked_links_coincide_with_partition_faults(recording: Recording) -> None:
    """In this seed, links are blocked by partitions, and by two faults that isolate their node."""
    blocked_times = [time for time, links in recording.cuts if links]
    partitions = [(begin, end) for kind, begin, end in recording.faults if kind == "partition"]
    isolations = [(begin, end) for kind, begin, end in recording.faults if kind in ("clone", "clock-far")]
    sample_interval = 500
    for time in blocked_times:
        assert any(begin <= time <= end + sample_interval for begin, end in partitions + isolations)
    assert partitions
    for begin, _ in partitions:
        assert any(begin <= time <= begin + sample_interval for time in blocked_times)


@pytest.mark.nightly
def test_the_command_writes_the_same_bytes_for_the_same_seed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], text: str
) -> None:
    path = tmp_path / "run.html"
    assert main(["watch", "--seed", str(SEED), "-o", str(path)]) == 0
    assert path.read_text() == text
    assert " messages, " in capsys.readouterr().out
    assert main(["watch", "--seed", str(SEED), "-o", str(tmp_path)]) == 1
