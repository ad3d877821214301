"""A watch of a prefix follows the permissions that its account is granted later."""

import json

import pytest

from kvgossip.model.permissions import Permission
from kvgossip.replica.watches.resume import RESET_MORE_READABLE
from tests.api.fake_authenticator import authorization_for, request_as, trusting_node
from tests.api.keys.event_reader import open_watch
from tests.api.server import serving
from tests.waiting import DEADLINE_S, until

WEB = "read f/web/"
WATCH = "/v1/kv?watch&prefix=f/"


@pytest.fixture
def server():
    with serving(trusting_node()) as server:
        for name in ("f/web/a", "f/shared/a", "f/secret/a"):
            put(server, name)
        yield server


def put(server, name):
    assert request_as(server, "write", "PUT", f"/v1/kv/{name}", b"1").status in (201, 204)


def permit(server, *lines):
    permissions = map(Permission.parse, lines)
    server.in_loop(lambda: server.node.guard.replace_permissions(authorization_for(WEB), *permissions))


def summarize(events):
    return [event.get("key", event["event"]) for event in events]


def test_a_stream_gets_the_old_and_new_keys_of_a_granted_prefix_until_that_is_revoked(server):
    with open_watch(server, WATCH, Authorization=authorization_for(WEB)) as stream:
        assert summarize(stream.until("present")) == ["f/web/a", "present"]
        permit(server, WEB, "read elsewhere/", "write f/web/")
        put(server, "f/web/a")
        assert stream.next()["key"] == "f/web/a", "an unrelated grant has caused a reset"
        permit(server, WEB, "read f/shared/")
        events = stream.until("present")
        assert summarize(events) == ["reset", "f/shared/a", "f/web/a", "present"]
        assert events[0]["reason"] == RESET_MORE_READABLE
        put(server, "f/secret/b")
        put(server, "f/shared/b")
        assert stream.next()["key"] == "f/shared/b"
        server.in_loop(lambda: server.node.guard.revoke(Permission.parse("read f/shared/")))
        assert stream.until("end")[-1]["reason"] == "forbidden"


@pytest.mark.parametrize("is_waiting", [True, False], ids=["during a poll", "between polls"])
def test_a_long_poll_gets_the_keys_of_a_granted_prefix(server, is_waiting):
    token = request_as(server, WEB, "GET", f"{WATCH}&wait=0").json()["token"]
    if not is_waiting:
        permit(server, WEB, "read f/shared/")
    head = f"GET {WATCH}&wait=300&token={token} HTTP/1.0\r\nAuthorization: {authorization_for(WEB)}\r\n\r\n"
    with server.open_with(head.encode()) as sock, sock.makefile("rb") as response:
        sock.settimeout(DEADLINE_S)
        if is_waiting:
            until(lambda: server.node.key_feed.count, "the poll is waiting")
            permit(server, WEB, "read f/shared/")
        page = json.loads(response.read().partition(b"\r\n\r\n")[2])
    assert summarize(page["events"]) == ["reset", "f/shared/a", "f/web/a"]
    assert request_as(server, WEB, "GET", f"{WATCH}&wait=0&token={page['token']}").json()["events"] == []
