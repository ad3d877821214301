"""Sessions and the cache at two nodes that cannot reach each other.

A partition holds open the few milliseconds in which one node does not know the other's write.
"""

import json
import pickle
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from kvgossip import Client
from kvgossip.django.cache import Cache
from kvgossip.django.sessions import SessionStore
from kvgossip.flask import Sessions
from kvgossip.lab.local_cluster import LocalCluster
from tests.client.frameworks.django_settings import overriding
from tests.client.frameworks.flask_site import Site
from tests.faults.calls import call, converged, start_and_join
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(2, flags=["--allow-faults"]) as cluster:
        start_and_join(cluster)
        yield cluster


@contextmanager
def partitioned(cluster: LocalCluster) -> Iterator[None]:
    until(lambda: converged(cluster.nodes), "the nodes agree")
    rules = json.dumps({"drop_to": ["n2"], "drop_from": ["n2"]}).encode()
    assert call(cluster.nodes[0], "POST", "/v1/faults", rules).status < 300
    try:
        yield
        assert not converged(cluster.nodes), "the partition had no effect"
    finally:
        call(cluster.nodes[0], "DELETE", "/v1/faults")
    until(lambda: converged(cluster.nodes), "the nodes agree again")


def test_a_flask_logout_wins_over_a_later_write_at_another_node(cluster: LocalCluster) -> None:
    here, there = (Site(Sessions(Client(node.url), prefix="sessions/")) for node in cluster.nodes)
    here.login()
    cookie = here.browser.get_cookie("session").value
    there.browser.set_cookie("session", cookie)
    with partitioned(cluster):
        here.request(lambda session: session.clear())
        there.request(lambda session: session.update(page=2))
        assert there.read() == {"user": "ada", "page": 2}
    for site in (here, there):
        site.browser.set_cookie("session", cookie)
        assert site.read() == {}


@pytest.mark.parametrize("order", [1, -1], ids=["removal first", "removal last"])
def test_removing_the_last_flask_item_keeps_a_write_at_another_node(
    cluster: LocalCluster, order: int
) -> None:
    prefix = f"removal{order}/"
    here, there = (Site(Sessions(Client(node.url), prefix=prefix)) for node in cluster.nodes)
    here.login()
    stolen = here.other_tab()
    there.browser.set_cookie("session", here.browser.get_cookie("session").value)
    steps = [(here, lambda session: session.pop("user")), (there, lambda session: session.update(page=2))]
    with partitioned(cluster):
        for site, view in steps[::order]:
            site.request(view)
    assert (here.read(stolen), here.read(), there.read()) == ({}, {"page": 2}, {"page": 2})
    for node in cluster.nodes:
        with Client(node.url) as kv:
            (key,) = kv.list(prefix)
            assert kv.get_entry(key).expires_ms / 1_000 > time.time() + 86_400


def test_a_django_logout_wins_over_a_later_write_at_another_node(cluster: LocalCluster) -> None:
    here, there = ({"url": node.url} for node in cluster.nodes)
    with overriding() as override:
        override(KVGOSSIP=here)
        session = SessionStore()
        session["user"] = "ada"
        session.save()
        cookie = session.session_key
        with partitioned(cluster):
            session.flush()
            override(KVGOSSIP=there)
            slow = SessionStore(cookie)
            slow["page"] = 2
            slow.save()
            assert SessionStore(cookie).load() == {"user": "ada", "page": 2}
        for setting in (here, there):
            override(KVGOSSIP=setting)
            assert SessionStore(cookie).load() == {}


def test_increments_and_deletes_at_different_nodes_all_count(cluster: LocalCluster) -> None:
    with overriding(), Client(cluster.nodes[0].url) as kv:
        here, there = (Cache(node.url, {"OPTIONS": {"PREFIX": "cache/"}}) for node in cluster.nodes)
        here.set("counter", 10, 1_000)
        kv.set("cache/:1:pickled", pickle.dumps(10), type="application/x-python-pickle", ttl=1_000)
        with partitioned(cluster):
            here.set("stale", "old")
            for cache in (here, there, here, there):
                cache.add("added", 10)
                for key in ("counter", "pickled", "added"):
                    cache.incr(key)
            assert not there.delete("stale")
        for cache in (here, there):
            found = cache.get_many(["counter", "pickled", "added", "stale"])
            assert found == {"counter": 14, "pickled": 14, "added": 14}
