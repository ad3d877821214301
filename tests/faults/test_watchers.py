"""Watch clients end with exactly the store's contents, despite partitions and crashes.

Each client builds a view from its events. It switches nodes when its node is killed, and also at random.
"""

import json
from collections.abc import Callable
from http.client import HTTPConnection, HTTPException
from random import Random
from threading import Event, Thread
from urllib.parse import quote

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import call, converged, put
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

KEYS = 40
ROUNDS = 12


class Watcher:
    def __init__(self, nodes: list[NodeProcess], seed: int) -> None:
        self.nodes, self.rng = nodes, Random(seed)
        self.view: dict[str, str] = {}
        self.timestamps: dict[str, tuple[int, int]] = {}
        self.token, self.moves, self.resets = "", 0, 0
        self.regressions: list[dict[str, object]] = []
        self.is_sticky, self.ended = Event(), Event()
        self.thread = Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        while not self.ended.is_set():
            connection = HTTPConnection(self.rng.choice(self.nodes).api, timeout=20)
            try:
                connection.request("GET", f"/v1/kv?watch&prefix=w/&token={quote(self.token)}")
                response = connection.getresponse()
                if response.status == 200:
                    self.moves += 1
                    self.read(response.readline)
            except OSError, HTTPException:
                self.ended.wait(0.1)
            finally:
                connection.close()

    def read(self, readline: Callable[[], bytes]) -> None:
        while (line := readline()) and not self.ended.is_set():
            event = json.loads(line)
            self.token = event.get("token", self.token)
            self.apply(event)
            if event["event"] == "end" or (not self.is_sticky.is_set() and self.rng.random() < 0.1):
                return

    def apply(self, event: dict[str, str]) -> None:
        if event["event"] == "reset":
            self.resets, self.token = self.resets + 1, ""
            self.view.clear()
            self.timestamps.clear()
        if "key" not in event:
            return
        key, timestamp = event["key"], event.get("stamp", "0.0").split(".")
        stamped = int(timestamp[0]), int(timestamp[1])
        if "stamp" in event and stamped < self.timestamps.get(key, (0, 0)):
            self.regressions.append({**event, "before": self.timestamps[key]})
        self.timestamps[key] = stamped
        self.view.pop(key, None)
        if event["event"] == "put":
            self.view[key] = event["value"]


def test_watchers_that_switch_nodes_end_with_the_stores_contents(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, flags=["--allow-faults"])
    start_and_wait(cluster)
    nodes, rng = cluster.nodes, Random(1)
    watchers = [Watcher(nodes, seed) for seed in range(4)]
    for number in range(ROUNDS):
        victim, other, third = rng.sample(nodes, 3)
        partition = json.dumps({"drop_to": [other.name, third.name], "drop_from": [other.name, third.name]})
        call(victim, "POST", "/v1/faults", partition.encode())
        for writer in (victim, other):
            for _ in range(KEYS // 2):
                key = f"w/{rng.randrange(KEYS)}"
                if rng.random() < 0.3:
                    call(writer, "DELETE", f"/v1/kv/{key}")
                else:
                    put(writer, key, f"{number} {rng.random()}")
        if number % 3:
            call(victim, "DELETE", "/v1/faults")
        else:
            victim.kill()
            start_and_wait(victim)
    until(lambda: converged(nodes), "all nodes hold the same")
    listed = call(nodes[0], "GET", "/v1/kv?prefix=w/&values&limit=1000").json()["items"]
    store = {item["key"]: item["value"] for item in listed}
    for watcher in watchers:
        watcher.is_sticky.set()
    until(
        lambda: all(watcher.view == store for watcher in watchers), "all watchers hold what the store holds"
    )
    for watcher in watchers:
        watcher.ended.set()
        assert not watcher.regressions
        assert watcher.moves > 3
    assert store
