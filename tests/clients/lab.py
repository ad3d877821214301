"""Operating the lab's page in a browser tab."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from urllib.request import Request, urlopen

from kvgossip.cli.lab import demo as lab
from kvgossip.lab.local_cluster import NodeProcess
from tests.clients.tab import Tab
from tests.faults.forked_nodes import ForkedCluster, start_and_wait
from tests.waiting import DEADLINE_S

TOUR = "document.querySelector('#act')"
CONTROLS = "document.querySelector('#controls')"


def press(tab: Tab, label: str, within: str = CONTROLS) -> None:
    """Click a button of the lab, and wait until its action has finished."""
    wait_until_idle(tab)
    tab.click(label, within)
    wait_until_idle(tab)


def predict(tab: Tab, kind: str, value: str) -> None:
    tab.click(value, f"document.querySelector('#act [aria-label=\"{kind} will hold\"]')")


def wait_until_idle(tab: Tab) -> None:
    tab.until("document.querySelector('#place').textContent && pendingActionCount === 0")


@contextmanager
def open_lab(
    tab: Tab, count: int, *, width: int = 1280, tuning: Mapping[str, object] = lab.TUNING
) -> Iterator[list[NodeProcess]]:
    with ForkedCluster(count, flags=("--allow-faults",), tuning=tuning) as cluster:
        start_and_wait(cluster)
        page = f"{cluster.nodes[0].url}/ui/lab"
        tab.open(page, width=width)
        members = "(await (await fetch('/v1/cluster/members')).json()).members"
        tab.until(f"(async () => {members}.length === {count})()")
        tab.open(page, width=width)
        if count > 1:
            tab.until(f"document.querySelectorAll('.vertex:not(.silent)').length === {count}")
        yield cluster.nodes
        cluster.kill()  # a graceful stop waits seconds for an unreachable peer


def faults(node: NodeProcess, method: str = "GET") -> Any:
    url = f"{node.url}/v1/faults{'?after=0' if method == 'GET' else ''}"
    with urlopen(Request(url, method=method), timeout=DEADLINE_S) as response:
        return json.load(response)
