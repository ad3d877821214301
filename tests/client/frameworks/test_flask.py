"""Flask's sessions at one node. ``tests/clients/frameworks`` also runs this file with the oldest Flask."""

import copy
import os
import re
import time
from datetime import UTC, datetime, timedelta
from uuid import UUID

import flask
import pytest
from flask.sessions import SecureCookieSessionInterface

from kvgossip import AsyncClient, Client
from kvgossip.flask import Sessions
from tests.client.frameworks.flask_site import Site
from tests.suites import cases


@pytest.fixture
def site(store):
    return Site(Sessions(store, prefix="sessions/", ttl=1_000))


def only_entry(store):
    (key,) = store.list("sessions/")
    return store.get_entry(key)


def test_a_session_gets_a_new_id_at_login_and_ends_at_logout(site, store):
    site.browser.set_cookie("session", "chosen-by-somebody-else.")
    site.login()
    first, before = site.id, site.other_tab()
    assert first != "chosen-by-somebody-else"
    site.request(site.interface.regenerate)
    assert site.id != first
    assert (site.read(), site.read(before)) == ({"user": "ada"}, {})
    assert site.id not in only_entry(store).key
    site.request(lambda session: session.clear())
    assert site.browser.get_cookie("session") is None
    assert store.count("sessions/") == 0


LOGOUTS = {
    "clear": lambda session: session.clear(),
    "clear and flash": lambda session: (session.clear(), flask.flash("bye")),
    "pop the user": lambda session: session.pop("user"),
    "set the user to None": lambda session: session.update(user=None),
    "pop all": lambda session: [session.pop(name) for name in list(session)],
}
SLOW_REQUESTS = {
    "reads": lambda session: None,
    "writes": lambda session: session.update(page=2),
    "marks as modified": lambda session: setattr(session, "modified", True),
    "regenerates": lambda session: flask.current_app.session_interface.regenerate(session),
}


@cases("is_permanent", [False, True], quick=1)
@cases("slow", SLOW_REQUESTS, ci=1)
@cases("logout", LOGOUTS, quick=3)
def test_a_slow_request_does_not_undo_a_logout(site, logout, slow, is_permanent):
    site.login(theme="dark", _permanent=is_permanent)
    stolen = site.other_tab()
    tab, _ = site.overlap(SLOW_REQUESTS[slow], LOGOUTS[logout])
    assert [site.read(browser).get("user") for browser in (site.browser, tab, stolen)] == [None] * 3


@pytest.mark.parametrize("slow", ["reads", "writes", "marks as modified"])
def test_a_slow_request_does_not_replace_the_cookie_of_a_new_login(site, slow):
    site.login(_permanent=True)
    _, response = site.overlap(SLOW_REQUESTS[slow], site.interface.regenerate)
    assert "Set-Cookie" not in response.headers


def test_a_session_that_another_node_restored_stays_logged_out(site, store):
    site.login()
    entry, stolen = only_entry(store), site.other_tab()
    site.request(lambda session: session.clear())
    store.set(entry.key, entry.body, type=entry.type)
    assert site.read(stolen) == {}
    assert store.count("sessions/") == 0


def test_overlapping_requests_keep_each_others_changes(site):
    site.login(cart=[], old=1)

    def slow(session):
        session["cart"].append("tea")
        del session["old"]

    site.overlap(slow, lambda session: session.update(theme="dark"))
    assert site.read() == {"user": "ada", "cart": ["tea"], "theme": "dark"}


def pop_user(session):
    session.pop("user")


def add_cart(session):
    session["cart"] = ["tea"]


@pytest.mark.parametrize("views", [(pop_user, add_cart), (add_cart, pop_user)], ids=["pop last", "pop first"])
@pytest.mark.parametrize("last_response", ["slow", "fast"])
def test_removing_the_last_item_keeps_what_an_overlapping_request_stored(site, views, last_response):
    site.login()
    stolen = site.other_tab()
    tab, _ = site.overlap(*views)
    browser, other = (tab, site.browser) if last_response == "slow" else (site.browser, tab)
    assert (site.read(stolen), site.read(browser)) == ({}, {"cart": ["tea"]})
    site.request(lambda session: session.update(user="eve"), browser)
    assert site.read(browser) == {"cart": ["tea"], "user": "eve"}
    assert (site.read(stolen), site.read(other)) == ({}, {})


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("other", [lambda session: session.update(user="ada2"), LOGOUTS["clear"]])
def test_an_overlapping_request_does_not_restore_the_last_item(site, other, order):
    site.login()
    stolen = site.other_tab()
    tab, _ = site.overlap(*(pop_user, other)[::order])
    assert [site.read(browser) for browser in (site.browser, tab, stolen)] == [{}] * 3


def test_removing_the_last_item_does_not_replace_a_revocation(site, store):
    site.login()
    entry, stolen = only_entry(store), site.other_tab()
    site.overlap(pop_user, LOGOUTS["clear"])
    store.set(entry.key, {"cart": ["tea"]})
    stolen.set_cookie("session", stolen.get_cookie("session").value.partition(".")[0])
    assert site.read(stolen) == {}


UNCHANGING_REQUESTS = {
    "reads": lambda session: None,
    "marks as modified": SLOW_REQUESTS["marks as modified"],
    "shows its own message": lambda session: (flask.flash("hello"), flask.get_flashed_messages()),
}


@pytest.mark.parametrize("has_expired", [False, True])
@pytest.mark.parametrize("slow", UNCHANGING_REQUESTS)
def test_a_request_that_changes_nothing_keeps_the_cookie_of_a_new_login(site, store, slow, has_expired):
    site.login()
    site.request(pop_user)
    if has_expired:
        store.delete(only_entry(store).key)

    def view(session):
        assert not session
        site.login()
        UNCHANGING_REQUESTS[slow](session)

    assert "Set-Cookie" not in site.request(view, site.other_tab()).headers
    assert site.read() == {"user": "ada"}


@pytest.mark.parametrize("is_emptied", [False, True])
@pytest.mark.parametrize("steps", [["clear"], ["regenerates"], ["clear", "regenerates"]], ids=str)
def test_revoking_a_session_without_items_deletes_the_cookie(site, steps, is_emptied):
    site.login()
    if is_emptied:
        site.request(pop_user)
    views = LOGOUTS | SLOW_REQUESTS
    site.request(lambda session: [views[step](session) for step in ["pop all", *steps]])
    assert site.browser.get_cookie("session") is None


@pytest.mark.parametrize(("ttl", "left_s"), [(86_400, 600), (100, 100)])
def test_an_emptied_session_expires_early(store, ttl, left_s):
    site = Site(Sessions(store, prefix="sessions/", ttl=ttl))
    site.login()
    site.request(pop_user)
    assert only_entry(store).expires_ms / 1_000 <= time.time() + left_s + 1


@pytest.mark.parametrize("order", [1, -1])
def test_what_an_overlapping_request_stored_does_not_expire_early(store, order):
    site = Site(Sessions(store, prefix="sessions/", ttl=86_400))
    site.login()
    site.overlap(*(pop_user, add_cart)[::order])
    assert only_entry(store).expires_ms / 1_000 > time.time() + 80_000


def test_showing_the_last_message_keeps_the_cookie_of_an_overlapping_login(site):
    site.request(lambda session: flask.flash("hello"))

    def slow(session):
        session.pop("_flashes")
        site.request(lambda session: (session.clear(), session.update(user="ada")))

    assert "Set-Cookie" not in site.request(slow, site.other_tab()).headers


@pytest.mark.parametrize("order", [1, -1])
def test_showing_the_last_message_keeps_one_that_an_overlapping_request_flashed(site, order):
    site.request(lambda session: flask.flash("old"))
    slow, fast = [lambda session: session.pop("_flashes"), lambda session: flask.flash("new")][::order]
    site.request(lambda session: (len(session), site.request(fast), slow(session)), site.other_tab())
    site.request(lambda session: flask.get_flashed_messages())
    assert site.result == ["new"]
    assert site.read() == {}


@pytest.mark.parametrize("logout", ["clear", "pop all"])
def test_a_slow_request_does_not_undo_the_logout_of_a_session_that_was_once_emptied(site, logout):
    site.request(add_cart)
    site.request(lambda session: (session.pop("cart"), site.login()), site.other_tab())
    tab, _ = site.overlap(lambda session: session.update(user="ada2"), LOGOUTS[logout])
    assert (site.read(), site.read(tab)) == ({}, {})


def test_a_renewal_moves_the_remaining_items_away_from_the_marker(site, store):
    site.login()
    site.overlap(pop_user, add_cart)
    old_key = only_entry(store).key
    store.touch(old_key, 500)
    assert site.read() == site.read() == {"cart": ["tea"]}
    assert only_entry(store).key != old_key


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("client", value) for value in ("http://n1:7700", None, Client, AsyncClient("http://n1:7700"))),
        *(("ttl", value) for value in ("soon", "nan", [60])),
        ("prefix", None),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_an_unusable_argument_is_refused_by_name(store, name, value):
    with pytest.raises((TypeError, ValueError), match=f"^{name} must be"):
        Sessions(**{"client": store, "prefix": "sessions/", name: value})


def test_a_session_that_is_only_read_is_renewed_without_being_overwritten(site, store):
    site.login()
    entry = only_entry(store)
    site.read()
    assert only_entry(store) == entry, "it was written a moment ago"
    store.set(entry.key, entry.body, type=entry.type, ttl=500)
    site.request(lambda session: (session["user"], store.set(entry.key, {"user": "eve"}, ttl=500)))
    assert only_entry(store).expires_ms >= entry.expires_ms
    assert site.read() == {"user": "eve"}


@pytest.mark.parametrize("is_permanent", [False, True])
def test_reading_does_not_renew_without_refresh(store, is_permanent):
    site = Site(Sessions(store, prefix="sessions/"), SESSION_REFRESH_EACH_REQUEST=False)
    site.login(_permanent=is_permanent)
    entry = only_entry(store)
    store.touch(entry.key, 500)
    shortened = only_entry(store)
    assert site.read()["user"] == "ada"
    assert only_entry(store) == shortened


@pytest.mark.parametrize(
    ("ttl", "lifetime", "days"),
    [
        (None, timedelta(days=9_999), 3_650),
        (timedelta(days=2), 60, 2),
        (None, 86_400, 1),
        ("172800", 60, 2),
        ("48h", 60, 2),
        ("", 86_400, 1),
    ],
)
def test_the_ttl_is_the_lifetime_up_to_ten_years(store, ttl, lifetime, days):
    Site(Sessions(store, prefix="sessions/", ttl=ttl), PERMANENT_SESSION_LIFETIME=lifetime).login(
        _permanent=True
    )
    assert round((only_entry(store).expires_ms / 1_000 - time.time()) / 86_400) == days


@pytest.mark.parametrize("lifetime", [0, -5])
def test_a_non_positive_lifetime_is_not_an_error(store, lifetime):
    assert (
        Site(Sessions(store, prefix="sessions/"), PERMANENT_SESSION_LIFETIME=lifetime).login().status_code
        == 200
    )


def test_requests_that_use_no_session_need_no_node(dead_url, tmp_path):
    (tmp_path / "a.css").write_text("a {}")
    site = Site(Sessions(Client(dead_url), prefix="sessions/"), os.fspath(tmp_path))
    site.app.testing = False
    site.browser.set_cookie("session", "some-id.")
    with site.browser.get("/static/a.css") as static:
        page = site.request(lambda session: flask.render_template_string("hello"))
        for response in (static, page):
            assert response.status_code == 200
            assert not {"Set-Cookie", "Vary"} & set(response.headers.keys())
    failed = site.request(lambda session: session.get("user"))
    assert failed.status_code == 500
    assert "Set-Cookie" not in failed.headers, "an outage logs nobody out"


@cases(
    "use",
    [
        *(len, bool, list, dict, copy.copy, copy.deepcopy),
        lambda session: list(reversed(session)),
        lambda session: "user" in session,
        lambda session: session == {"user": "ada"},
        lambda session: session != {"user": "ada"},
        lambda session: "ada" in repr(session),
        lambda session: {**session},
        lambda session: session | {"a": 1},
        lambda session: {"a": 1} | session,
        lambda session: session.copy(),
        lambda session: list(session.values()),
        lambda session: session.popitem(),
        lambda session: session.setdefault("user", "eve"),
        lambda session: (session.__setitem__("user", "eve"), session["user"]),
        lambda session: (session.__ior__({"a": 1}), dict(session))[1],
    ],
    quick=3,
)
def test_every_first_use_loads_the_session(site, use):
    site.login()
    site.request(use)
    assert site.result == use({"user": "ada"})


def test_the_test_client_can_prepare_a_session_with_all_types_that_flask_stores(site):
    items = {"when": datetime(2020, 1, 1, tzinfo=UTC), "id": UUID(int=1), "raw": b"\xff", "pair": (1, 2)}
    for name, value in items.items():
        with site.browser.session_transaction() as session:
            session[name] = value
    assert site.read() == items


@pytest.mark.parametrize(
    "cookie", [".", "a" * 3_000, "id." + "t" * 70_000, "ä/../%00.é", "id.a,b,c"], ids=len
)
def test_a_malformed_cookie_is_an_empty_session(site, cookie):
    site.browser.set_cookie("session", cookie, max_size=0)
    assert site.read() == {}


@pytest.mark.parametrize("body", [b"\xff", b"{", b"[]"])
def test_unreadable_data_is_an_empty_session(site, store, body):
    site.login()
    store.set(only_entry(store).key, body)
    assert site.read() == {}
    site.login()
    assert site.read() == {"user": "ada"}


def test_a_save_survives_a_lost_response(store, proxy):
    site = Site(Sessions(Client(proxy.urls), prefix="sessions/"))
    site.login()
    proxy.lose("PUT")
    assert "Set-Cookie" in site.login(page=2).headers
    assert site.read() == {"user": "ada", "page": 2}


def test_a_save_works_behind_a_proxy_that_weakens_etags(store, proxy):
    site = Site(Sessions(Client(proxy.urls), prefix="sessions/"))
    site.login()
    site.login(page=2)
    assert site.read() == {"user": "ada", "page": 2}


def test_a_cookie_whose_token_stalled_the_read_is_replaced(site, monkeypatch):
    site.login()
    monkeypatch.setattr("kvgossip.client.web_session.STALLED_READ_S", 0)
    assert "Set-Cookie" in site.request(dict).headers


STEPS = [
    lambda session: None,
    lambda session: session.get("user"),
    lambda session: session.clear(),
    lambda session: session.update(user="ada"),
    lambda session: None,
    lambda session: session["user"],
    lambda session: setattr(session, "modified", True),
    lambda session: setattr(session, "permanent", True),
    lambda session: session["user"],
    lambda session: (session.get("user"), session.pop("missing", None)),  # before 3.1.3, pop sets no Vary
    lambda session: flask.flash("hello"),
    lambda session: flask.get_flashed_messages(),
    lambda session: setattr(session, "permanent", False),
    lambda session: session.clear(),
    lambda session: session.get("user"),
]


@cases(
    "config",
    [
        {},
        {"SESSION_REFRESH_EACH_REQUEST": False},
        {"SESSION_COOKIE_NAME": "sid", "SESSION_COOKIE_HTTPONLY": False, "SESSION_COOKIE_SAMESITE": "Strict"},
        {"SESSION_COOKIE_SECURE": True, "SESSION_COOKIE_DOMAIN": "localhost"},
        {"SESSION_COOKIE_PARTITIONED": True},
        {"SESSION_COOKIE_PATH": "/shop"},
        {"APPLICATION_ROOT": "/shop"},
        {"PERMANENT_SESSION_LIFETIME": timedelta(days=9_999)},
    ],
    ids=lambda config: ",".join(config),
    quick=3,
)
def test_headers_match_flasks_built_in_session_interface(store, config, monkeypatch):
    monkeypatch.setattr("kvgossip.client.web_session.STALLED_READ_S", float("inf"))

    def transcript(interface):
        site = Site(interface, SECRET_KEY="secret", **config)
        for step in STEPS:
            headers = site.request(step).headers
            cookie = re.sub(r"^(\w+)=[^;]+", r"\1=VALUE", headers.get("Set-Cookie", ""))
            yield headers.get("Vary"), re.sub(r"Expires=[^;]*(\d{3})\d [^;]*", r"Expires=\1x", cookie)

    if "SESSION_COOKIE_PATH" in config:  # the browser must send the cookie to the view
        config = {**config, "APPLICATION_ROOT": "/shop/app"}
    assert list(transcript(Sessions(store, prefix="sessions/"))) == list(
        transcript(SecureCookieSessionInterface())
    )


def test_a_prefix_is_required_and_the_error_names_the_old_default(store):
    with pytest.raises(TypeError, match='prefix="sessions/"'):
        Sessions(store)
