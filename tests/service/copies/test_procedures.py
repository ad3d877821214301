"""The manual's procedures for adding, restarting, replacing and removing nodes, under an application."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from kvgossip.replica.bootstrap.snapshots.receiver import SNAPSHOT_ROWS_MIN
from kvgossip.wire import messages
from tests.cli.in_process import run_in_process
from tests.service.copies.cluster import NAMES, TUNING, Inbox, empty_cluster
from tests.waiting import DEADLINE_S, until

MAJORITY = "?copies=majority&max-wait=60"
COPY_MESSAGES = (messages.SnapshotBlock, messages.Compared, messages.Fetched, messages.Give)


class Application:
    """Writes at one node and reads at another, always with a majority. Any other response ends it."""

    def __init__(self, cluster, pool):
        self.values = {}
        self.is_stopping = False
        self._cluster = cluster
        self._count = 0
        self.running = pool.submit(self._run)

    def wait_for_requests(self):
        count = self._count + 6
        until(lambda: self._count >= count or self.running.done(), "the application makes progress")
        if self.running.done():
            self.running.result()

    def _run(self):
        while not self.is_stopping:
            path, value = f"/v1/kv/app/{self._count}", str(self._count)
            self._write(path, "PUT", value, {"If-None-Match": "*"} if self._count % 2 else {})
            if self._count % 3 == 0:
                self._write(path, "DELETE", "", {})
            else:
                self.values[path.removeprefix("/v1/kv/")] = value
            self._count += 1

    def _write(self, path, method, value, headers):
        written = self._cluster.call("own", method, path + MAJORITY, value, headers)
        assert written.status in (201, 204), written
        read = self._cluster.call("a", "GET", path + MAJORITY)
        assert (read.status, read.body) == (200, value.encode()) if value else read.status == 404, read


def add_node(cluster, pool, application, name):
    """Start an empty node, whose copy cannot end before the application has made several requests."""
    inbox, received_types = cluster.inboxes.setdefault(name, Inbox()), set()

    def holds(message):
        received_types.add(type(message))
        return isinstance(message, COPY_MESSAGES)

    inbox.holds = holds
    started = pool.submit(cluster.join, name, is_on_disk=True)
    try:
        until(lambda: inbox.held, "the copy has begun")
        for member in ("a", "own"):
            until(lambda m=member: name.encode() in cluster.call(m, "GET", "/v1/cluster/members").body)
        application.wait_for_requests()
        assert not started.done()
    finally:
        cluster.release()
    started.result(DEADLINE_S)
    return messages.SnapshotBlock in received_types


def command(cluster, *words):
    result = run_in_process(*words, "--url", cluster.url)
    assert result.returncode == 0, result


def forget(cluster, name):
    def has_left(node):
        return any(s.member.name == name and s.state == "left" for s in node.replica.members(node.now()))

    until(lambda: cluster.inspect("own", has_left))
    command(cluster, "forget", name)


@pytest.mark.slow
def test_no_write_is_lost_and_no_request_waits_for_a_copy(tmp_path, monkeypatch):
    # A snapshot that is held back must not end by its timeout, since a real one would keep advancing.
    monkeypatch.setattr("tests.service.copies.cluster.TUNING", replace(TUNING, exchange_tries_max=1_000))
    with empty_cluster(tmp_path) as cluster, ThreadPoolExecutor(2) as pool:
        for name in NAMES:
            cluster.join(name, is_on_disk=True)
        lines = (json.dumps({"key": f"old/{number}", "value": "v"}) for number in range(SNAPSHOT_ROWS_MIN))
        assert cluster.call("a", "POST", "/v1/batch", "\n".join(lines)).status == 200
        cluster.wait_until_connected()
        application = Application(cluster, pool)
        try:
            assert add_node(cluster, pool, application, "added"), "no snapshot was tried"
            cluster.stop(cluster.servers["b"])
            application.wait_for_requests()
            cluster.join("b", is_on_disk=True)
            application.wait_for_requests()
            cluster.stop(cluster.servers["added"])
            forget(cluster, "added")
            application.wait_for_requests()
            # Until its predecessor is forgotten, the replacement is the third member of a majority of four.
            cluster.stop(cluster.servers["b"])
            add_node(cluster, pool, application, "replacement")
            forget(cluster, "b")
            application.wait_for_requests()
        finally:
            application.is_stopping = True
        application.running.result(DEADLINE_S)

        command(cluster, "check", "--members", 3, "--wait", DEADLINE_S)
        for name in cluster.servers:
            for prefix, count in (("old/", SNAPSHOT_ROWS_MIN), ("app/", len(application.values))):
                assert cluster.call(name, "GET", f"/v1/kv?count&prefix={prefix}").json()["count"] == count
        for key, value in application.values.items():
            assert cluster.call("replacement", "GET", f"/v1/kv/{key}").body == value.encode()
