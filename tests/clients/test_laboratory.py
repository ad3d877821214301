"""A whole round in the laboratory: write, cut, write on both sides, guess, heal, and see how it spread."""

from pathlib import Path

import pytest

from kvgossip.cli.demo.lab import TUNING
from kvgossip.cli.demo.local_cluster import LocalCluster
from tests.clients.tab import open_tab
from tests.faults.conftest import need

pytestmark = pytest.mark.clients

STEP = "document.querySelector('#act')"


def test_a_whole_round(tmp_path_factory: pytest.TempPathFactory) -> None:
    need("chromium")
    home = tmp_path_factory.mktemp("browser")
    with LocalCluster(5, flags=("--allow-faults",), tuning=TUNING) as cluster, open_tab(home) as tab:
        cluster.start()
        cluster.wait_ready()
        tab.open(f"{cluster.nodes[0].url}/ui/lab")
        tab.shows("One network, 5 nodes")
        tab.click("n1 writes a note", STEP)
        tab.until("document.querySelectorAll('#tree circle, #tree rect').length === 5")
        tab.click("Cut the network", STEP)
        tab.shows("Two networks, and both go on")
        tab.click("Both sides write the colour", STEP)
        tab.shows("Guess: which colour will all nodes have?")
        tab.until("!!document.querySelector('.badge.A') && !!document.querySelector('.badge.B')")
        for kind in ("kv", "mv"):
            tab.click("both", f"document.querySelector('#act [aria-label=\"{kind} will have\"]')")
        tab.click("Heal", STEP)
        tab.shows("All hold the same again")
        tab.shows("Your guess was wrong for kv and right for mv.")
        tab.until("document.querySelector('#at').textContent.includes('5 of 5')")
        assert tab.run("document.documentElement.scrollWidth") <= 1280
        assert tab.errors == []


def test_a_cut_that_another_page_made_is_known(tmp_path_factory: pytest.TempPathFactory) -> None:
    need("chromium")
    home = tmp_path_factory.mktemp("browser")
    with LocalCluster(2, flags=("--allow-faults",)) as cluster, open_tab(home) as tab:
        cluster.start()
        cluster.wait_ready()
        tab.open(f"{cluster.nodes[0].url}/ui/lab")
        tab.shows("One network, 2 nodes")
        tab.click("Cut the network")
        tab.until("document.querySelector('.sides.cut')")
        tab.open(f"{cluster.nodes[1].url}/ui/lab")
        tab.until("document.querySelector('.sides.cut')")
        tab.click("Heal the network")
        tab.until("!document.querySelector('.sides.cut')")


def test_a_dead_node_stops_nobody_and_a_second_round_begins_anew(tmp_path: Path) -> None:
    need("chromium")
    with LocalCluster(4, flags=("--allow-faults",), tuning=TUNING) as cluster, open_tab(tmp_path) as tab:
        cluster.start()
        cluster.wait_ready()
        tab.open(f"{cluster.nodes[0].url}/ui/lab")
        tab.shows("One network, 4 nodes")
        for turn in range(2):
            tab.click("Cut the network")
            tab.until("document.querySelector('.sides.cut')")
            tab.click("Both sides write the colour")
            tab.until("!document.querySelector('#both').disabled")
            shown = "[...document.querySelectorAll('.node')].map((one) => one.innerText).join()"
            assert "mv blue + red" not in tab.run(shown), "a side shows a value that it replaced"
            if turn == 1:
                cluster.nodes[3].kill()
                tab.shows("does not answer")
            tab.click("Heal the network")
            tab.until("!document.querySelector('.sides.cut')")
            tab.until(f"!{shown}.includes('mv red') && !{shown}.match(/mv blue(?! )/)")
            sides = "[...document.querySelectorAll('.side')]"
            assert tab.run(f"{sides}.map((one) => one.childElementCount)") == [2, 2]


def test_a_link_to_hosts_that_are_no_members_is_confirmed(tmp_path_factory: pytest.TempPathFactory) -> None:
    need("chromium")
    with (
        LocalCluster(1, flags=("--allow-faults",)) as cluster,
        open_tab(tmp_path_factory.mktemp("browser")) as tab,
    ):
        cluster.start()
        cluster.wait_ready()
        tab.open(f"{cluster.nodes[0].url}/ui/lab#nodes=127.0.0.1:9")
        tab.shows("Are these your nodes?")
        assert tab.errors == [], "it has talked to them"
