"""Regenerates the screenshots in docs/start/tour.md.

python -m tests.clients.pictures
"""

import json
import time
from base64 import b64decode
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import Request, urlopen

from kvgossip.cli.lab.demo import NODE_COUNT, TUNING
from kvgossip.lab.local_cluster import LocalCluster
from tests.clients.lab import press
from tests.clients.tab import Tab, open_tab
from tests.faults.calls import put

PICTURES = Path(__file__).parents[2] / "docs" / "pictures"
JSON = "application/json"
CHECKOUT = {"currency": "EUR", "max_items": 50, "retry": {"attempts": 3, "backoff_ms": 400}, "sandbox": False}
SHOP = (
    ("PUT", "/v1/set/admins?member=ada", ""),
    ("PUT", "/v1/set/admins?member=grace", ""),
    ("PUT", "/v1/mv/cart:ada", '["milk"]'),
    ("PUT", "/v1/mv/cart:ada", '["tea"]'),
    ("PUT", "/v1/kv/checkout", json.dumps(CHECKOUT)),
    ("PUT", "/v1/kv/flags/dark-mode", "true"),
    ("PUT", "/v1/kv/maintenance?ttl=15m", "false"),
    ("PATCH", "/v1/map/profile:ada", '{"name": "Ada", "theme": "dark", "logins": 42}'),
    ("POST", "/v1/kv/visits?add=48211", ""),
)
"""A key of each type."""
TRAFFIC = """setInterval(() => {
  for (let count = 3 + 2 * Math.sin(Date.now() / 4000); count > Math.random(); count -= 1) {
    fetch('/v1/kv/checkout');
  }
  fetch(`/v1/kv/sessions/${Date.now()}`, {method: 'PUT', body: 'x'});
}, 200)"""


def take_web_ui(tab: Tab) -> None:
    """The key browser, and the cluster page of five busy nodes, one of which is down."""
    with LocalCluster(5) as cluster:
        cluster.start()
        cluster.wait_ready(60.0)
        first, second = cluster.nodes[:2]
        for method, target, body in SHOP:
            request = Request(first.url + target, body.encode(), {"Content-Type": JSON}, method=method)
            urlopen(request).close()
        tab.open(f"{first.url}/ui#/key/kv/checkout", width=1100, height=700)
        tab.shows("of 5 nodes")
        save_down_to(tab, ".split", "keys.png")
        tab.open(f"{first.url}/ui", width=1100)
        tab.shows("All 5 nodes are healthy")
        tab.run(TRAFFIC)
        cluster.nodes[3].kill()
        for number in count():
            put(second, f"jobs/{number}", "x")
            if tab.run("samples.length > 20 && document.body.innerText.includes('considered down')"):
                break
            time.sleep(0.1)
        save_down_to(tab, ".card:has(.nodes)", "cluster.png")


def save_down_to(tab: Tab, selector: str, name: str) -> None:
    """Save the page from its top to just below an element."""
    height = tab.run(f"Math.ceil(document.querySelector('{selector}').getBoundingClientRect().bottom) + 14")
    clip = {"x": 0, "y": 0, "width": tab.run("innerWidth"), "height": height, "scale": 1}
    shot = tab.call("Page.captureScreenshot", format="png", clip=clip)
    (PICTURES / name).write_bytes(b64decode(shot["data"]))


def take_laboratory(tab: Tab) -> None:
    """The graph and its legend, while two conflicting writes spread on the two sides of a partition."""
    with LocalCluster(NODE_COUNT, flags=("--allow-faults",), tuning=TUNING) as cluster:
        cluster.start()
        cluster.wait_ready(60.0)
        tab.open(f"{cluster.nodes[0].url}/ui/lab", width=1400)
        for label in ("Partition the network", "Write on both sides"):
            press(tab, label)
        tab.until(f"traces.flatMap((trace) => trace.hops).length === {NODE_COUNT}")
        tab.run("$('stage').style.cssText = 'position: fixed; top: 0; left: 0; width: 1100px; z-index: 99'")
        tab.run("$('graph').style.height = '398px'")
        tab.run("$('player').style.display = 'none'")
        tab.run("$('legend').style.cssText = 'padding-top: .7rem; border-top: 1px solid var(--line)'")
        last_landing = "Math.min(...traces.map((trace) => trace.hops.at(-1).playMs))"
        tab.run(f"Object.assign(replay, {{mode: 'paused', atMs: {last_landing} - FLIGHT_MS / 2}}); drawLab()")
        tab.until("layout.width > 1000 && !isFrameRequested")
        height = tab.run("Math.ceil($('stage').getBoundingClientRect().bottom)")
        clip = {"x": 0, "y": 0, "width": 1100, "height": height, "scale": 1}
        shot = tab.call("Page.captureScreenshot", format="png", clip=clip)
        (PICTURES / "laboratory.png").write_bytes(b64decode(shot["data"]))


def main() -> None:
    with TemporaryDirectory() as home, open_tab(Path(home)) as tab:
        take_web_ui(tab)
        take_laboratory(tab)


if __name__ == "__main__":
    main()
