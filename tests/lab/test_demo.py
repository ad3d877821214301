"""``kvgossip demo`` verifies its data, and cleans up however it ends."""

import asyncio
import os
import re
import shlex
import signal
import subprocess
from contextlib import closing
from hashlib import sha256
from io import StringIO
from itertools import chain, repeat
from pathlib import Path
from types import SimpleNamespace
from urllib.request import urlopen

import pytest
from rich.console import Console

from kvgossip.cli.lab import demo as lab
from kvgossip.client.http.request import HttpResponse
from kvgossip.lab.demo import scenario
from kvgossip.lab.demo.client import DemoClient, DemoError
from kvgossip.lab.demo.verification import ExpectedState, VerificationResult, compare_all, find_corpus
from kvgossip.lab.demo.view import DemoView, LiveView, StatusRow
from kvgossip.lab.local_cluster import ClusterError, LocalCluster
from tests.api.server import RunningServer, url_of
from tests.cli.processes import command, read_until, signal_and_wait
from tests.docs.markdown import read, scripts
from tests.lab.leftovers import check_nothing_is_left, nodes_in
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


def test_demo_verifies_all_keys_and_cleans_up(tmp_path: Path) -> None:
    with command("demo", env={"TMPDIR": str(tmp_path)}) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, err) == (0, "")
    for text in ("Loading", "n1 n2 n3 | n4 n5", "healed", "Converged", "has 2 siblings", "fan-out of 2"):
        assert text in out
    steps = re.split(r"^\d\. ", out, flags=re.MULTILINE)[1:]
    roots = [re.findall(r"^ +n\d +[\d,]+  (\w+)", step, re.MULTILINE) for step in steps]
    assert [len(column) for column in roots] == [5] * 7, "each step has one table"
    assert [len(set(column)) for column in roots] == [1, 1, 2, 1, 1, 1, 1], "a table shows its step's end"
    loaded, healed, repaired = (
        [int(count.replace(",", "")) for count in counts]
        for counts in re.findall(r"New entries: rumors ([\d,]+), anti-entropy ([\d,]+)\.", out)
    )
    assert loaded[0] > 0
    assert healed[1] > 0
    assert repaired[1] > repaired[0] == 0
    repair = out.partition("6. Repair")[2]
    (key_count,) = re.findall(r" 10 of its ([\d,]+) keys differ", repair)
    assert f"Read {key_count} keys from each" in repair
    (deleted_count,) = re.findall(r"The (\d+) keys whose delete won", repair)
    (entry_count,) = set(re.findall(r"^ +n\d +([\d,]+)", steps[-1], re.MULTILINE))
    written_count = int(key_count.replace(",", "")) + int(deleted_count) + 1  # with the cart
    explained = f" of the {written_count:,} entries, leaving {entry_count}."
    assert (explained in steps[-1]) == (entry_count != f"{written_count:,}")
    assert re.search(r"node +entries +Merkle root", repair), "the column includes tombstones"
    total_kb, values_kb = (int(size.replace(",", "")) for size in re.findall(r"([\d,]+) kB", repair))
    assert total_kb > values_kb > 0
    assert 0 < float(re.search(r"([\d.]+)% of all data", repair)[1]) < 50
    assert out.splitlines()[-1].startswith("Verified: ")
    assert [line for line in out.splitlines() if len(line) > 80 and "/" not in line] == []
    check_nothing_is_left(tmp_path)


@pytest.mark.parametrize("width", [80, 120])
def test_live_view_uses_colors_and_wraps_between_words(width: int) -> None:
    output = StringIO()
    view = LiveView(Console(file=output, force_terminal=True, color_system="standard", width=width))
    line = "read 1,870 keys [all] through each of 5 nodes: 140,080,245 bytes, and 310 reads of deleted keys"
    view.show([StatusRow("n1", root="a" * 32), StatusRow("n2", root="b" * 32)])
    view.log(line)  # this draws the table again
    view.show([StatusRow("n1", root="a" * 32), StatusRow("n2", root="a" * 32)])
    view.close()
    text = re.sub(r"\x1b\[[\d;?]*[A-Za-z]", "", output.getvalue())
    words = text.split()
    assert [word for word in line.split() if word not in words] == []
    assert max(len(row) for row in text.splitlines()) <= width
    assert "[/]" not in text
    assert "\x1b[33m" in output.getvalue(), "roots that differ are yellow"
    assert "\x1b[32m" in output.getvalue(), "equal ones are green"


@pytest.mark.parametrize(("signum", "step"), [(signal.SIGINT, "Loading"), (signal.SIGTERM, "Starting")])
def test_an_interrupted_demo_leaves_nothing(tmp_path: Path, signum: signal.Signals, step: str) -> None:
    with command("demo", env={"TMPDIR": str(tmp_path)}) as process:
        read_until(process, step)
        assert signal_and_wait(process, signum) == 130
    check_nothing_is_left(tmp_path)


@pytest.mark.linux
def test_node_crash_is_reported(tmp_path: Path) -> None:
    with command("demo", env={"TMPDIR": str(tmp_path)}) as process:
        read_until(process, "Loading")
        os.kill(nodes_in(tmp_path)[0], signal.SIGKILL)
        _, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 1
    assert " died with exit code -9" in err.splitlines()[0]
    check_nothing_is_left(tmp_path)


@pytest.mark.linux
def test_keep_leaves_the_cluster_running_with_instructions(tmp_path: Path) -> None:
    with command("demo", "--keep", env={"TMPDIR": str(tmp_path)}) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    nodes = nodes_in(tmp_path)
    try:
        assert (process.returncode, err, len(nodes)) == (0, "", 5)
        assert set(map(str, nodes)) == set(out.splitlines()[-1].partition(";")[0].split()[2:])
        assert "  curl http://127.0.0.1:" in out
        stopped = subprocess.run(["sh", "-c", out.splitlines()[-1]], capture_output=True, text=True)
        assert (stopped.returncode, stopped.stderr) == (0, "")
        until(lambda: not nodes_in(tmp_path))  # kill returns before the processes have ended
        check_nothing_is_left(tmp_path)
    finally:
        for pid in nodes_in(tmp_path):
            os.kill(pid, signal.SIGKILL)


def test_the_readmes_command_serves_the_lab_and_leaves_nothing(tmp_path: Path) -> None:
    no_desktop = {"DISPLAY": "", "WAYLAND_DISPLAY": "", "BROWSER": "true"}
    program, *arguments = shlex.split(scripts(read("README.md"))[1].splitlines()[-1], comments=True)
    assert program == "kvgossip"
    with command(*arguments, env={"TMPDIR": str(tmp_path), **no_desktop}) as process:
        with urlopen(read_until(process, "/ui/lab").split()[-1], timeout=DEADLINE_S) as response:
            assert b'id="graph"' in response.read()
        assert signal_and_wait(process, signal.SIGINT) == 0
    check_nothing_is_left(tmp_path)


def test_the_lab_starts_again_if_a_port_was_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [None, ClusterError("n4 died: Address already in use")]

    def wait_ready(*_: object, **__: object) -> None:
        if error := errors.pop():
            raise error

    monkeypatch.setattr(LocalCluster, "start", lambda _: None)
    monkeypatch.setattr(LocalCluster, "wait_ready", wait_ready)
    with lab._running_cluster():
        assert not errors


def test_corpus_is_the_standard_library_without_site_packages_and_tests() -> None:
    files, skipped = find_corpus()
    assert len(files) > 500
    assert "json/decoder.py" in files
    assert not any({"site-packages", "test", "idlelib"} & set(key.split("/")) for key in files)
    assert not set(files.values()) & set(skipped)


def test_convergence_is_recognized_after_the_tombstones_have_been_collected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def status_row() -> StatusRow:
        return StatusRow("n", entries=1, root=next(roots))

    async def converged(*_: object) -> dict[str, object]:
        return {"converged": True, "received": {}}

    roots = chain([None] * 5, "aaabb", repeat("c"))  # no response, then diverged, then equal
    monkeypatch.setattr(scenario, "POLL_INTERVAL_S", 0)
    view = LiveView(Console(file=StringIO()))
    demo = scenario._Scenario(view, [SimpleNamespace(name="n", status_row=status_row, json=converged)] * 5)
    asyncio.run(asyncio.wait_for(demo._heal(), DEADLINE_S))
    view.close()
    assert [row.root for row in demo._rows] == ["c"] * 5


class ScriptedNode:
    """Has the key ``kept``, and reports the given entry counts in turn. Its root depends on the count."""

    def __init__(self, name: str, entry_counts: list[int | None], cart: list[bytes]) -> None:
        self.name = name
        self._entry_counts = chain(entry_counts, repeat(entry_counts[-1]))
        self._cart = cart

    async def status_row(self) -> StatusRow:
        count = next(self._entry_counts)
        return StatusRow(self.name) if count is None else StatusRow(self.name, count, f"root{count}")

    async def get(self, key: str) -> HttpResponse:
        return HttpResponse(200, {}, b"value") if key == "kept" else HttpResponse(404, {}, b"")

    async def get_siblings(self, key: str) -> SimpleNamespace:
        return SimpleNamespace(entries=[SimpleNamespace(body=body) for body in self._cart], context="")

    async def put(self, key: str, body: bytes, **_: str) -> None:
        self._cart[:] = [body]


@pytest.fixture(params=["piped", "terminal"])
def play_step(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, capsys):
    """Return a function that plays a step after five entries were written: a key, the cart and three deletes.

    It returns the output, and the entries and roots of the last table.
    """
    monkeypatch.setattr(scenario, "POLL_INTERVAL_S", 0)
    monkeypatch.setattr(scenario, "find_corpus", lambda: ({}, []))

    def play(step: str, *entry_counts: list[int | None]) -> tuple[str, list[tuple[str, str]]]:
        cart = [b"eggs, milk", b"eggs, bread"]
        nodes = [ScriptedNode(f"n{index + 1}", counts, cart) for index, counts in enumerate(entry_counts)]
        console = Console(force_terminal=True, color_system=None, width=80)
        view = DemoView() if request.param == "piped" else LiveView(console)
        demo = scenario._Scenario(view, nodes)
        for key, body in {"kept": b"value", "a": None, "b": None, "c": None}.items():
            demo._expected_state.record(key, "n1", write_response(1, "01"), body)
        try:
            asyncio.run(asyncio.wait_for(getattr(demo, step)(), DEADLINE_S))
        finally:
            view.close()
        out = capsys.readouterr().out
        return out, re.findall(r"n\d\W+(\d+|-)\W+(root\d|no response)", out)[-len(nodes) :]

    return play


@pytest.mark.parametrize("step", ["_resolve", "_verify"])
@pytest.mark.parametrize("slow_node", [[5, 4, 2], [None, 2]], ids=["collecting", "no response"])
def test_a_step_in_which_all_nodes_agree_ends_with_equal_roots(play_step, step, slow_node) -> None:
    _, table = play_step(step, [2], [2], [2], [2], slow_node)
    assert table == [("2", "root2")] * 5


@pytest.mark.parametrize(
    ("entry_counts", "lines"),
    [
        ([5], []),
        ([4, 3], ["Tombstone collection removed 1 of the 5 entries, leaving 4."]),
        ([2], ["Tombstone collection removed 3 of the 5 entries, leaving 2."]),
    ],
    ids=["none", "some", "all"],
)
def test_the_last_step_explains_the_entries_that_its_table_lacks(play_step, entry_counts, lines) -> None:
    out, table = play_step("_verify", *[entry_counts] * 5)
    assert re.findall(r"Tombstone .*\.", out) == lines
    assert {entries for entries, _ in table} == {str(entry_counts[0])}


def test_nodes_whose_roots_stay_different_get_no_verdict(play_step, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scenario, "WAIT_TIMEOUT_S", 0)
    with pytest.raises(DemoError, match="same data"):
        play_step("_verify", [2], [2], [2], [2], [5])


def write_response(milliseconds: int, replica: str) -> HttpResponse:
    return HttpResponse(204, {"Kv-Stamp": f"{milliseconds}.0", "Kv-Dot": f"{replica}-1"}, b"")


def test_expected_winner_has_the_latest_stamp_then_the_highest_replica_id() -> None:
    state = ExpectedState({})
    state.record("a", "n1", write_response(10, "0f"), b"later")
    state.record("a", "n2", write_response(9, "ff"), None)
    state.record("b", "n1", write_response(10, "0f"), b"lesser")
    state.record("b", "n2", write_response(10, "ff"), None)
    assert state.expected("a").digest == sha256(b"later").hexdigest()
    assert state.expected("b").digest is None


def test_every_kind_of_mismatch_is_reported(server: RunningServer, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"on disk")
    for key, body in {"same": b"on disk", "other": b"another", "back": b"resurrected"}.items():
        server.put(f"/v1/kv/{key}", body)
    state = ExpectedState({"same": file, "other": file, "lost": file})
    state.record("back", "n1", write_response(1, "01"), None)
    state.record("gone", "n1", write_response(1, "01"), None)

    async def compare() -> VerificationResult:
        node = SimpleNamespace(name="n1", url=url_of(server))
        with closing(DemoClient(node)) as client:  # type: ignore[arg-type]
            return await compare_all([client], state)

    result = asyncio.run(asyncio.wait_for(compare(), DEADLINE_S))
    assert (result.read_count, result.deleted_count) == (5, 1)
    back, lost, other = result.differences
    assert re.match("n1: back: .*11 bytes.*delete", back)
    assert re.match(f"n1: lost: status 404.*{file}", lost)
    found, expected = (sha256(body).hexdigest() for body in (b"another", b"on disk"))
    assert re.match(f"n1: other: .*{found}.*{expected}.*{file}", other)
