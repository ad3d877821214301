"""After a failover, requests, watches, keep-alives and mirrors return to an earlier URL."""

import gc
import json
import os
import pickle
import socket
from contextlib import closing
from functools import partial
from itertools import count
from types import SimpleNamespace

import pytest
from django.test import Client as Browser
from openfeature.event import ProviderEvent
from openfeature.flag_evaluation import Reason

from kvgossip import Client
from kvgossip.cli.cluster import members
from kvgossip.client.following.change_tracker import ChangeTracker
from kvgossip.client.following.node_search import NodeSearch
from kvgossip.client.following.subscription import StreamSource
from kvgossip.client.http import probation
from kvgossip.client.http.failback import Failback
from kvgossip.client.http.failover import NodeOrder, send_with_failover
from kvgossip.client.http.probation import Probation, ReturnHistory
from kvgossip.client.http.session import Session
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.django.cache import Cache
from kvgossip.model.health import Finding, HealthProblem
from kvgossip.openfeature import Flags
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.mirror import supervisor
from kvgossip.tools.mirror.acceptance import Override
from kvgossip.tools.remote.client import Client as CommandClient
from kvgossip.tools.watch import event_stream
from tests.api.server import memory_node, serving, url_of
from tests.client.failover_outcomes import READ, finish, make_response
from tests.client.frameworks import django_site
from tests.client.frameworks.django_settings import overriding
from tests.client.probe_responses import (
    BEHIND,
    COLLECTED,
    CONNECTED,
    CURRENT,
    DOUBT,
    HEALTHY,
    READ_ONLY,
    UNKNOWN,
    URLS,
    reply,
    run,
)
from tests.middleboxes import Tap, running
from tests.tools.mirror.sites import Mirror
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.usefixtures("findings")


class Gate(Tap):
    """Stands for a node that is down until ``is_open`` is set."""

    is_open = False
    refused_count = 0

    async def _handle_connection(self, reader, writer):
        if self.is_open:
            await super()._handle_connection(reader, writer)
        else:
            self.refused_count += 1
            writer.close()


@pytest.fixture
def hurry(monkeypatch):
    for name in ("PROBATION_S_MIN", "PROBE_INTERVAL_S", "PROBE_INTERVAL_S_MAX"):
        monkeypatch.setattr(probation, name, 0.01)


@pytest.fixture
def site(pair, hurry):
    """Two nodes. The first one, ``near``, is behind a closed gate."""
    near, far = pair
    gate = Gate(f"127.0.0.1:{near.port}")
    with running([gate]):
        url = f"http://{gate.address}"
        yield SimpleNamespace(gate=gate, near=near, far=far, near_url=url, urls=f"{url},{url_of(far)}")


@pytest.fixture
def lag(site, monkeypatch):
    """Delays every frame to ``near``, so that it never has the latest write of a busy ``far``."""
    engine = site.near.node._require_engine()
    monkeypatch.setattr(engine, "receive", partial(site.near.loop.call_later, 0.3, engine.receive))


def inner(wrapper):
    return getattr(wrapper, "inner", wrapper)


def is_home(kv):
    return not inner(kv)._pool.node_order.preferred_index


# -- probation


def test_a_node_must_stay_healthy_and_for_longer_after_each_return(monkeypatch):
    clock = SimpleNamespace(now_s=0)
    monkeypatch.setattr(probation, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    history = ReturnHistory()

    def seconds_until_return(fails_at=None):
        current = history.start_probation()
        for second in count():
            clock.now_s += 1
            if current.record(is_healthy=second != fails_at):
                history.record_return()
                return second
        return None

    assert [seconds_until_return() for _ in range(8)] == [3, 6, 12, 24, 48, 96, 120, 120]
    clock.now_s += probation.FORGIVE_S
    assert seconds_until_return(fails_at=2) == 6


# -- requests


def test_an_idle_client_returns_and_reads_its_writes(connect, site):
    kv = connect(site.urls, strict_session=True)
    kv.get("idle")
    kv.set("idle", id(kv))
    until(lambda: site.gate.refused_count > 2)
    assert not is_home(kv)
    site.gate.is_open = True
    until(lambda: is_home(kv) and not inner(kv)._failback._threads)
    assert kv.get("idle") == id(kv)
    assert b"GET /v1/kv/idle" in site.gate.seen


@pytest.mark.slow
def test_a_client_that_never_pauses_returns_to_a_node_that_always_lags_and_reads_its_writes(site, lag):
    numbers = count()
    with Client(site.urls, strict_session=True) as kv:

        def write_and_read():
            kv.set("nonstop", number := next(numbers), retry=True)
            assert kv.get("nonstop") == number
            return b"GET /v1/kv/nonstop" in site.gate.seen

        assert not write_and_read()
        site.gate.is_open = True
        until(write_and_read, pause_s=0.002)


def test_a_response_that_was_under_way_does_not_undo_a_return():
    order = NodeOrder(URLS)
    order.prefer(URLS[1])
    attempts = send_with_failover(order, READ, 1)
    assert next(attempts).url == URLS[1]
    order.return_to(URLS[0])
    finish(attempts, make_response(200))
    assert order.first == URLS[0]


def test_no_request_waits_for_a_probe(connect, server, hurry):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(DEADLINE_S)
        kv = connect(f"http://127.0.0.1:{silent.getsockname()[1]},{url_of(server)}")
        order = inner(kv)._pool.node_order
        order.prefer(order.urls[1])
        kv.set("unhurried", 1)
        with silent.accept()[0] as probe:
            assert probe.recv(4_096).startswith(b"GET /readyz")
            assert kv.get("unhurried") == 1
            probe.setblocking(False)
            with pytest.raises(BlockingIOError):  # the probe is still waiting
                probe.recv(1)


READY, CUT_OFF = reply("ok\n"), reply("ok\n", Kv_Cut_Off="isolated")
PROBES = {
    "healthy": (True, READY, make_response(200)),
    "write-only-account": (True, READY, make_response(403, "forbidden")),
    "silent": (False, None),
    "catching-up": (False, make_response(503, "catching-up")),
    "incomplete": (False, DOUBT),
    "read-only": (False, READ_ONLY),
    "unknown-account": (False, READY, None),
    "other-cluster": (False, READY, make_response(400, "bad-token")),
    "behind": (False, READY, make_response(503, "behind"), READY),
    "cut-off": (False, CUT_OFF, READY),
    "behind-with-the-client": (True, READY, make_response(503, "behind"), None),
    "cut-off-with-the-client": (True, CUT_OFF, None),
}


@pytest.mark.parametrize("case", PROBES)
def test_which_node_passes_a_probe(case):
    is_suitable, *responses = PROBES[case]
    failback = Failback(NodeOrder(URLS), ClientCredentials())
    failback._send = lambda *_: responses.pop(0)
    assert (failback._is_suitable(URLS[0]), responses) == (is_suitable, [])


@pytest.mark.parametrize(("write_count", "unprobed_count"), [(0, 0), (2, 0), (100, 1)])
def test_a_probe_covers_the_writes_that_overtake_it_unless_they_never_pause(write_count, unprobed_count):
    """The first request after the return would wait for a write that no probe has covered."""
    failback, probed = Failback(NodeOrder(URLS), ClientCredentials()), []
    failback._session = Session("0")

    def respond_while_the_client_writes(_, request):
        if request.session:
            probed.append(int(request.session))
            failback._session = Session(str(min(len(probed), write_count)))
        return READY

    failback._send = respond_while_the_client_writes
    assert failback._is_suitable(URLS[0])
    assert int(failback._session.text) - probed[-1] == unprobed_count
    assert len(probed) == len(set(probed)) < 10


@pytest.mark.slow
@pytest.mark.parametrize("is_closed", [True, False])
def test_the_probes_end_with_their_client(request, site, is_closed):
    kv = Client(site.urls)
    kv.get("a")
    threads = kv._failback._threads
    assert threads
    assert not pickle.loads(pickle.dumps(kv))._failback._threads
    if is_closed:
        kv.close()
    else:
        kv._pool.close()
        gc.collect()
        gc.disable()  # a collection tends to run during a probe, which holds a reference
        request.addfinalizer(gc.enable)
        refused_count = site.gate.refused_count
        until(lambda: site.gate.refused_count > refused_count + 1)
        del kv
    until(lambda: not threads)


def test_a_client_that_is_closed_after_each_request_returns(site):
    kv = Client(site.urls)

    def serve_a_browser():
        with kv.resume() as resumed:
            resumed.get("a")
        return is_home(kv)

    assert not serve_a_browser()
    site.gate.is_open = True
    until(serve_a_browser)


def test_a_forked_process_returns(site):
    with Client(site.urls) as kv:
        kv.get("a")
        if not (pid := os.fork()):
            try:
                kv.get("a")
                until(lambda: is_home(kv))
                os._exit(0)
            finally:
                os._exit(1)
        site.gate.is_open = True
        assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.slow
def test_a_keep_alive_that_began_after_a_failover_returns(connect, site):
    kv = connect(site.urls)
    kv.get("a")
    kv.close()  # so that only the keep-alive returns
    with kv.keep_alive("alive/a", "1", ttl=3):
        site.gate.is_open = True
        until(lambda: b" /v1/kv/alive/" in site.gate.seen)


def test_a_watch_of_the_members_returns(site, monkeypatch):
    monkeypatch.setattr(members, "WATCH_INTERVAL_S", 0)
    client = CommandClient(site.urls)
    with closing(members._poll_members(client)) as polls:
        next(polls)
        site.gate.is_open = True
        until(lambda: next(polls) and client.url == site.near_url)


# -- frameworks


def test_a_django_session_returns_and_loses_no_update(site):
    with overriding() as override:
        override(
            KVGOSSIP={"url": site.urls},
            ROOT_URLCONF=django_site.__name__,
            ALLOWED_HOSTS=["*"],
            SESSION_ENGINE="kvgossip.django.sessions",
            MIDDLEWARE=[django_site.OURS],
        )
        browser, visits = Browser(), count(1)

        def visit():
            assert django_site.page(browser.get("/"))[0] == next(visits)
            return b"PUT /v1/kv/" in site.gate.seen

        assert not visit()
        site.gate.is_open = True
        until(visit)


def test_a_django_cache_returns_and_reads_its_writes(site):
    numbers = count()

    def serve_a_request():
        cache, number = Cache(site.urls, {"OPTIONS": {"PREFIX": "cache/"}}), next(numbers)
        cache.set("k", number)
        assert cache.get("k") == number
        cache.close()  # as Django does after each request
        return b"PUT /v1/kv/cache/" in site.gate.seen

    with overriding() as override:
        override(KVGOSSIP={})
        assert not serve_a_request()
        site.gate.is_open = True
        until(serve_a_request)


def test_feature_flags_return_without_an_outage_or_a_false_change(site):
    prefix, events = f"flags/{site.gate.address}/", []
    with Client(url_of(site.far)) as writer, Client(site.urls) as kv:
        writer.set(f"{prefix}old", 1)
        provider = Flags(kv, prefix=prefix)
        provider.attach(lambda _, event, details: events.append((event, details.flags_changed)))
        try:
            provider.initialize(None)
            assert provider._flags._tracker.source.url == url_of(site.far)
            site.gate.is_open = True
            until(lambda: provider._flags._tracker.source.url == site.near_url)
            writer.set(f"{prefix}new", 2)
            until(lambda: events)
            assert events == [(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, ["new"])]
            flags = [provider.resolve_integer_details(name, 0) for name in ("old", "new")]
            assert [(flag.value, flag.reason) for flag in flags] == [(1, Reason.STATIC), (2, Reason.STATIC)]
        finally:
            provider.shutdown()


# -- watches


@pytest.mark.parametrize("is_lagging", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_busy_follower_returns_with_each_change_once(request, connect, site, is_lagging):
    if is_lagging:
        request.getfixturevalue("lag")
        for name in ("PROBE_INTERVAL_S", "PROBE_INTERVAL_S_MAX"):  # a node may lag by one interval
            request.getfixturevalue("monkeypatch").setattr(probation, name, 1.0)
    changes, numbers, prefix = [], count(), f"busy/{site.gate.address}/"
    with connect(site.urls).follow(prefix, on_change=lambda key, _: changes.append(int(key))) as keys:

        def write_and_find_source():
            site.far.call("PUT", f"/v1/kv/{prefix}{next(numbers)}", b"1")
            return inner(keys)._tracker.source.url

        assert write_and_find_source() == url_of(site.far)
        site.gate.is_open = True
        until(lambda: write_and_find_source() == site.near_url, pause_s=0.002)
        write_and_find_source()
        written = list(range(next(numbers)))
        until(lambda: set(changes) == set(written))
    assert sorted(changes) == written


def test_a_command_returns_once_its_first_node_has_caught_up(pair, findings, hurry, capsys):
    near, far = pair
    findings[near] = Finding(HealthProblem.CATCHING_UP, "")
    client = CommandClient(f"{url_of(near)},{url_of(far)}")
    with closing(event_stream.follow(client, "/v1/kv?watch&prefix=none/", is_copied=True)) as events:
        assert next(events)["url"].redacted == url_of(far)
        assert next(events)["event"] == "present"
        findings[near] = None
        assert next(event for event in events if "url" in event)["url"].redacted == url_of(near)
    assert capsys.readouterr().err == ""


def away_tracker():
    tracker = ChangeTracker("")
    tracker.request()
    tracker.source = StreamSource("n2")
    tracker.handle_line({"event": "present", "token": "first"})
    return tracker


@pytest.mark.parametrize(
    "responses",
    [
        [BEHIND],
        [reply(CURRENT, Kv_Health="catching-up")],
        [reply(CURRENT, Kv_Health="ok", Kv_Cut_Off="isolated")],
        [reply(COLLECTED, Kv_Health="ok"), CONNECTED],
        [UNKNOWN, CONNECTED],
    ],
)
def test_a_watch_returns_to_no_node_that_is_worse_or_would_start_over(responses):
    search = NodeSearch(away_tracker(), NodeOrder(URLS))
    assert run(search._find_return(URLS[0], 1, Probation(0)), *responses) is None


def test_a_change_that_overtakes_the_probe_neither_cancels_a_return_nor_is_repeated():
    tracker, order = away_tracker(), NodeOrder(URLS)
    order.prefer(URLS[1])
    search = NodeSearch(tracker, order)
    search.move = run(search._find_return(URLS[0], 1, Probation(0)), HEALTHY, CONNECTED)
    tracker.handle_line({"event": "delete", "key": "a", "token": "later"})
    assert search.finish()
    assert (order.first, tracker.token) == (URLS[0], "later")


def test_a_command_does_not_print_the_events_that_are_redelivered():
    events = event_stream._Events("/v1/kv?watch", False, False, event_stream.OutageReporter())

    def printed(*lines):
        events.request()
        sent = [dict(zip(("event", "key", "stamp"), line.split(), strict=True), token="t") for line in lines]
        return [each["key"] for event in sent for each in events.handle_line(json.dumps(event).encode())]

    assert printed("put a 1", "delete b 2", "put c 3") == ["a", "b", "c"]
    assert printed("put a 1", "delete b 2", "put c 4", "put d 5") == ["c", "d"]


@pytest.mark.slow
@pytest.mark.parametrize("side", ["source", "destination"])
def test_a_mirror_returns(site, monkeypatch, tmp_path, side):
    monkeypatch.setattr(supervisor, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(supervisor, "SEARCH_INTERVAL_S", 0.02)
    with serving(memory_node()) as single:
        urls = [site.urls, url_of(single)][:: 1 if side == "source" else -1]
        with closing(Mirror(*urls, [f"{side}/"], tmp_path / "state", Override.NONE)) as mirror:
            refused_count = site.gate.refused_count
            mirror.step_until(lambda: site.gate.refused_count > refused_count + 1)
            site.gate.is_open = True
            with pytest.raises(CommandError, match=f"returning to {site.near_url}"):
                mirror.step_until(lambda: False)
            mirror.supervisor.connect().close()
            assert site.near_url in [each.client.url for each in mirror.supervisor._sides]
            assert not any(each.probations for each in mirror.supervisor._sides)


@pytest.mark.slow
def test_a_mirror_of_a_busy_source_returns_to_a_node_that_always_lags(site, lag, monkeypatch, tmp_path):
    monkeypatch.setattr(supervisor, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(supervisor, "SEARCH_INTERVAL_S", 0.02)
    numbers = count()
    with (
        serving(memory_node()) as single,
        closing(Mirror(site.urls, url_of(single), ["lag/"], tmp_path / "state", Override.NONE)) as mirror,
    ):

        def copy_a_write():
            path = f"/v1/kv/lag/{next(numbers)}"
            site.far.put(path, b"1")
            mirror.step_until(lambda: single.get(path).status == 200)

        copy_a_write()
        site.gate.is_open = True
        with pytest.raises(CommandError, match=f"returning to {site.near_url}"):
            until(copy_a_write, pause_s=0)
        mirror.close()
        mirror.replicator = mirror.supervisor.connect()
        mirror.replicator.start()
        assert mirror.supervisor._sides[0].client.url == site.near_url
        site.far.call("DELETE", "/v1/kv/lag/0")
        copy_a_write()
        mirror.step_until(lambda: single.get("/v1/kv/lag/0").status == 404)
