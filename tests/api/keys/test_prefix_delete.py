"""``DELETE /v1/kv?prefix=``: what the node held goes, what is written later stays."""

import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import cast

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.node.interface.results import Refusal, Refused
from kvgossip.node.read_path import range_delete, scan
from kvgossip.node.write_path.operations import Write
from kvgossip.runtime.engine import Reply
from tests.api.admin.test_members import QUICK, joined, until
from tests.api.server import Served, memory_node, serving

KINDS = ["kv", "mv"]


def count(served: Served, kind: str, prefix: str) -> int:
    return cast(int, served.get(f"/v1/{kind}?prefix={prefix}&count").json()["count"])


def fill(served: Served, kind: str, prefix: str, number: int) -> None:
    for index in range(number):
        served.put(f"/v1/{kind}/{prefix}{index:03}", f"value {index}".encode())


@pytest.mark.parametrize("kind", KINDS)
def test_a_prefix_is_deleted_and_nothing_beside_it(
    served: Served, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(scan, "STEP_ROWS", 4)
    for prefix in ("gone/", "gone", "gone0"):
        fill(served, kind, prefix, 10)
    answer = served.call("DELETE", f"/v1/{kind}?prefix=gone/")
    assert (answer.status, answer.json()) == (200, {"deleted": 10, "kept": 0})
    assert served.get(f"/v1/{kind}/gone/004").headers["kv-deleted"] == "true"
    assert served.call("DELETE", f"/v1/{kind}?prefix=gone/").json() == {"deleted": 0, "kept": 0}
    assert count(served, kind, "gone") == 20


@pytest.mark.parametrize("kind", KINDS)
def test_what_is_written_after_the_request_began_stays(
    served: Served, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    fill(served, kind, "race/", 9)
    monkeypatch.setattr(scan, "STEP_ROWS", 3)
    monkeypatch.setattr(range_delete, "KEYS_TOGETHER", 3)
    begin = served.node.begin_writes
    written = ["race/000", "race/005", "race/new"]

    def write_first(writes: Sequence[Write], reply: Reply) -> None:
        while written:
            key = make_key(Kind[kind.upper()], written.pop().encode())
            served.node.begin_put(key, Value(b"later"), lambda _: None)
        begin(writes, reply)

    monkeypatch.setattr(served.node, "begin_writes", write_first)
    answer = served.call("DELETE", f"/v1/{kind}?prefix=race/")
    assert answer.json() == {"deleted": 7, "kept": 3}
    for name in ("000", "005", "new"):
        assert served.get(f"/v1/{kind}/race/{name}").body == b"later"
    assert served.call("DELETE", f"/v1/{kind}?prefix=race/").json() == {"deleted": 3, "kept": 0}


def test_all_values_of_an_mv_key_that_the_node_held_are_deleted(served: Served) -> None:
    for value in (b"eggs", b"milk"):
        served.put("/v1/mv/both/a", value)
    assert served.get("/v1/mv/both/a").status == 300
    assert served.call("DELETE", "/v1/mv?prefix=both/").json() == {"deleted": 1, "kept": 0}
    assert served.get("/v1/mv/both/a").status == 404


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("query", ["", "?", "?prefix", "?prefix="])
def test_without_a_prefix_nothing_is_deleted(served: Served, kind: str, query: str) -> None:
    fill(served, kind, "unset/", 2)
    answer = served.call("DELETE", f"/v1/{kind}{query}")
    assert (answer.status, answer.problem) == (400, "bad-parameter")
    assert "nothing was deleted" in str(answer.json()["detail"])
    assert count(served, kind, "unset/") == 2


def test_a_refusal_midway_says_how_far_it_came_and_the_request_can_be_repeated(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(served, "kv", "midway/", 9)
    monkeypatch.setattr(scan, "STEP_ROWS", 2)
    monkeypatch.setattr(range_delete, "KEYS_TOGETHER", 4)
    begin, calls = served.node.begin_writes, []

    def refuse_second(writes: Sequence[Write], reply: Reply) -> None:
        calls.append(writes)
        if len(calls) == 2:
            reply(Refused(Refusal.OVERLOADED, "too much"))
        else:
            begin(writes, reply)

    monkeypatch.setattr(served.node, "begin_writes", refuse_second)
    answer = served.call("DELETE", "/v1/kv?prefix=midway/")
    assert (answer.status, answer.problem) == (503, "outcome-unknown"), "other problems change nothing"
    assert str(answer.json()["detail"]).startswith("the request failed after deleting 4 of the keys; repeat")
    assert str(answer.json()["detail"]).endswith("(cause: too much)")
    assert served.call("DELETE", "/v1/kv?prefix=midway/").json() == {"deleted": 5, "kept": 0}


@pytest.mark.parametrize("reason", list(Refusal))
def test_a_node_that_refuses_deletes_answers_as_it_does_for_one_key(
    served: Served, monkeypatch: pytest.MonkeyPatch, reason: Refusal
) -> None:
    if reason is Refusal.PRECONDITION_FAILED:
        return  # the key has changed since it was read
    fill(served, "kv", "refused/", 2)
    refused = Refused(reason, "refused by a test")
    monkeypatch.setattr(served.node, "begin_writes", lambda writes, reply: reply(refused))
    monkeypatch.setattr(served.node, "begin_delete", lambda key, reply, *more: reply(refused))
    many, one = (served.call("DELETE", f"/v1/kv{rest}") for rest in ("?prefix=refused/", "/refused/000"))
    assert many.status == one.status >= 400
    assert (many.headers | {"date": ""}, many.body) == (one.headers | {"date": ""}, one.body)
    assert count(served, "kv", "refused/") == 2


@pytest.mark.parametrize("header", ["If-Match", "If-None-Match", "Kv-Context"])
def test_a_condition_is_refused_because_it_would_be_ignored(served: Served, header: str) -> None:
    fill(served, "kv", "condition/", 2)
    answer = served.call("DELETE", "/v1/kv?prefix=condition/", headers={header: "*"})
    assert (answer.status, answer.problem) == (400, "bad-precondition")
    assert header in str(answer.json()["detail"])
    assert count(served, "kv", "condition/") == 2


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_what_came_from_another_node_is_deleted_everywhere(kind: str) -> None:
    with serving(memory_node("n1", tuning=QUICK)) as one, joined(one) as other:
        fill(one, kind, "shared/", 20)
        until(lambda: count(other, kind, "shared/") == 20)
        assert other.call("DELETE", f"/v1/{kind}?prefix=shared/").json() == {"deleted": 20, "kept": 0}
        until(lambda: count(one, kind, "shared/") == 0)


@pytest.mark.long
def test_a_delete_does_not_go_on_for_a_client_that_has_ended_the_connection(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(served, "kv", "ctrl-c/", 200)
    monkeypatch.setattr(scan, "STEP_ROWS", 1)
    monkeypatch.setattr(range_delete, "KEYS_TOGETHER", 1)
    begin = served.node.begin_writes
    with socket.create_connection(("127.0.0.1", served.port), timeout=10) as client:

        def end_first(writes: Sequence[Write], reply: Reply) -> None:
            with suppress(OSError):
                client.shutdown(socket.SHUT_WR)
            begin(writes, reply)

        monkeypatch.setattr(served.node, "begin_writes", end_first)
        client.sendall(b"DELETE /v1/kv?prefix=ctrl-c/ HTTP/1.1\r\nHost: n\r\n\r\n")
        assert client.recv(1) == b""
    until(lambda: count(served, "kv", "ctrl-c/") < 200)  # the first delete had begun
    assert count(served, "kv", "ctrl-c/") > 0


@pytest.mark.long
def test_a_command_that_is_killed_deletes_no_more(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(served, "kv", "killed/", 200)
    monkeypatch.setattr(scan, "STEP_ROWS", 1)
    monkeypatch.setattr(range_delete, "KEYS_TOGETHER", 1)
    begin = served.node.begin_writes

    def kill_first(writes: Sequence[Write], reply: Reply) -> None:
        command.kill()
        command.wait()
        begin(writes, reply)

    monkeypatch.setattr(served.node, "begin_writes", kill_first)
    url = f"http://127.0.0.1:{served.port}"
    command = subprocess.Popen(
        [sys.executable, "-m", "kvgossip", "delete", "--prefix", "killed/", "--yes", "--url", url]
    )
    command.wait(30)
    left = [200, 0]
    while left[0] != left[-1]:  # a delete that went on would take some keys between two looks
        left = [count(served, "kv", "killed/") for _ in range(50)]
    assert 0 < left[0] < 200
