"""Both clients and the commands report every response that has missed its ``copies``."""

import json

import pytest

from kvgossip import TooFewReplicasError
from kvgossip.client import element_calls
from tests.api.server import url_of
from tests.api.stub_server import respond_with, stub_server
from tests.cli.in_process import run_in_process
from tests.client.blocking_adapter import BlockingAdapter
from tests.service.three_nodes import lose_acknowledgments

MISSING = {"Kv_Missing": "start%20n2"}
WRITES = (
    lambda kv: kv.set("k", 1),
    lambda kv: kv.delete("k"),
    lambda kv: kv.touch("k", 5),
    lambda kv: kv.mv.set("k", 1),
    lambda kv: kv.mv.delete("k"),
    lambda kv: kv.counter("k").add(),
    lambda kv: kv.delete_prefix("k/", types="kv"),
)


def lacking_copies(**headers):
    body = json.dumps({"type": "/problems/outcome-unknown", "title": "No", "detail": "", "stored": True})
    return respond_with(503, body.encode(), Content_Type="application/problem+json", **MISSING, **headers)


def stored_set(kv, name):
    return BlockingAdapter(kv.inner.sets[name], kv.loop) if isinstance(kv, BlockingAdapter) else kv.sets[name]


@pytest.mark.slow
@pytest.mark.parametrize("counts", [{}, {"Kv_Copies": "2/5"}])
def test_a_missed_goal_raises_with_or_without_a_count(connect, counts):
    with stub_server(lacking_copies(**counts)) as node:
        kv = connect(node.url)
        for write in (*WRITES, lambda _: kv.set("k", 1, replicas=3), lambda _: kv.delete("k", replicas=3)):
            with pytest.raises(TooFewReplicasError, match="start n2") as caught:
                write(kv.with_replicas("majority"))
            assert ("in the cluster" in str(caught.value)) == bool(counts)


def test_an_update_in_several_requests_is_stored_in_full_before_it_raises(kv, server, monkeypatch):
    lose_acknowledgments(server, monkeypatch)
    monkeypatch.setattr(element_calls, "CHANGES_MAX", 1)
    stored_set(kv, "several").clear()
    with pytest.raises(TooFewReplicasError):
        stored_set(kv.with_replicas(1), "several").update(["a", "b", "c"])
    assert stored_set(kv, "several").copy() == {"a", "b", "c"}


@pytest.mark.parametrize("command", ["set k v", "delete k --types kv", "map-remove k f"])
def test_a_command_invents_no_count(command):
    with stub_server(lacking_copies(Kv_Dot="d")) as node:
        result = run_in_process(*command.split(), "--replicas", "2", "--url", node.url)
    assert result.returncode == 7
    assert "any other node" in result.stderr
    assert "start n2" in result.stderr


def test_an_earlier_failure_in_a_batch_does_not_hide_a_missed_goal(server, tmp_path, monkeypatch):
    lose_acknowledgments(server, monkeypatch)
    (tmp_path / "batch").write_text("nonsense\n" + '{"key": "k", "value": "v"}\n' * 2)
    result = run_in_process("batch", str(tmp_path / "batch"), "--replicas", "1", "--url", url_of(server))
    assert result.returncode == 1
    assert result.stderr.count("too few nodes") == 1


@pytest.mark.slow
def test_a_stored_write_that_lacks_its_copies_is_sent_only_once(connect):
    respond = lacking_copies()
    methods = []

    def record(handler):
        methods.append(handler.command)
        respond(handler)

    with stub_server(record) as first, stub_server(record) as second:
        kv = connect([first.url, second.url]).with_replicas("majority")
        for write in (*WRITES[:-1], lambda kv: kv.set("k", 1, retry=True)):
            methods.clear()
            with pytest.raises(TooFewReplicasError, match="start n2"):
                write(kv)
            assert len(methods) == 1
