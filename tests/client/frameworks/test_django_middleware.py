"""kvgossip's session middleware at one node, and Django settings that are wrong."""

import asyncio
import copy

import pytest
from django.contrib.sessions.backends import signed_cookies
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse
from django.test import AsyncClient, Client, RequestFactory

from kvgossip.django.cache import Cache
from kvgossip.django.middleware import SessionMiddleware
from kvgossip.django.sessions import SessionStore
from tests.client.frameworks import django_site
from tests.client.frameworks.django_settings import PREFIX
from tests.client.frameworks.django_site import OURS, page, reopen, visit

DJANGOS = "django.contrib.sessions.middleware.SessionMiddleware"


class Subclass(SessionMiddleware):
    pass


def outer(get_response):
    def middleware(request):
        response = get_response(request)
        response["Key"] = request.session.session_key
        return response

    return middleware


@pytest.fixture(autouse=True)
def site(configure):
    configure(
        ROOT_URLCONF=django_site.__name__,
        ALLOWED_HOSTS=["*"],
        SESSION_ENGINE="kvgossip.django.sessions",
        MIDDLEWARE=[OURS],
    )


def browser_with(cookie):
    browser = Client()
    browser.cookies["sessionid"] = cookie
    return browser


@pytest.mark.parametrize("middleware", [OURS, f"{__name__}.Subclass"])
def test_the_key_is_stable_everywhere_and_only_the_cookie_has_the_token(configure, middleware):
    configure(MIDDLEWARE=[f"{__name__}.outer", middleware])
    browser, cookies = Client(), set()
    _, key = page(browser.get("/"))
    assert len(key) == 32
    for visits, url in enumerate(["/", "/reopen", "/async"], start=2):
        response = browser.get(url)
        assert (page(response), response["Key"]) == ((visits, key), key)
        cookies.add(response.cookies["sessionid"].value)
    assert len(cookies) == 3
    assert all(cookie.startswith(f"{key}.") for cookie in cookies)
    assert b"".join(browser.get("/stream").streaming_content).decode() == key
    for session in (browser.session, SessionStore(session_key=key), copy.deepcopy(browser.session)):
        session["visits"] += 1
        session.save()
        assert session.session_key == key


def test_async_requests_keep_the_key_and_get_the_token():
    async def browse():
        browser = AsyncClient()
        return [page(await browser.get(url)) for url in ("/async", "/", "/async")], browser.cookies

    pages, cookies = asyncio.run(browse())
    key, _, token = cookies["sessionid"].value.partition(".")
    assert token
    assert pages == [(1, key), (2, key), (3, key)]


def test_the_middleware_also_works_when_it_is_not_listed(configure):
    configure(MIDDLEWARE=[])
    response = SessionMiddleware(reopen)(RequestFactory().get("/"))
    key, _, token = response.cookies["sessionid"].value.partition(".")
    assert token
    assert page(response) == (1, key)


def test_switching_either_way_keeps_the_session_and_the_attributes_of_the_cookie(configure, store):
    configure(SESSION_COOKIE_SECURE=True, SESSION_COOKIE_DOMAIN="example.org")
    cookie = id_ = "a1" * 16
    store.set(PREFIX + id_, SessionStore().encode({"visits": 0}), ttl=1_000)  # as 0.3.0 stores it
    attributes = []
    for visits, middleware in enumerate([OURS, DJANGOS, OURS, DJANGOS], start=1):
        configure(MIDDLEWARE=[middleware])
        response = browser_with(cookie).get("/")
        cookie = response.cookies["sessionid"].value
        count, key = page(response)
        assert (count, key == id_) == (visits, middleware == OURS)
        assert key.partition(".")[0] == id_
        assert cookie.startswith(f"{id_}.")
        attributes.append({**response.cookies["sessionid"], "expires": None})
    assert attributes == attributes[:1] * 4


def test_a_logout_deletes_the_cookie_and_a_read_sets_none():
    def respond(action):
        request = RequestFactory().get("/", HTTP_COOKIE=f"sessionid={cookie}")
        return SessionMiddleware(lambda request: HttpResponse(action(request.session)))(request)

    cookie = Client().get("/").cookies["sessionid"].value
    assert not respond(lambda session: session["visits"]).cookies
    assert respond(SessionStore.flush).cookies["sessionid"].value == ""
    assert not SessionStore().exists(cookie)


def test_another_engine_works_as_with_djangos_middleware(configure):
    configure(SESSION_ENGINE=signed_cookies.__name__, KVGOSSIP="unused")
    browser = Client()
    assert [page(browser.get("/"))[0] for _ in range(2)] == [1, 2]
    assert signed_cookies.SessionStore(browser.cookies["sessionid"].value)["visits"] == 2


def test_middleware_that_cannot_be_imported_does_not_break_a_script(configure):
    configure(MIDDLEWARE=["missing.Middleware", OURS])
    session = SessionStore()
    session.create()
    assert len(session.session_key) == 32


@pytest.mark.parametrize("sessions", [OURS, DJANGOS])
def test_middleware_that_raises_on_import_does_not_break_a_worker(configure, sessions, tmp_path, monkeypatch):
    (tmp_path / "web_only.py").write_text("raise KeyError('CAPTCHA_KEY')")
    monkeypatch.syspath_prepend(tmp_path)
    configure(MIDDLEWARE=["web_only.captcha", sessions])
    session = SessionStore()
    session["report"] = "ready"
    session.save()
    assert SessionStore(session.session_key)["report"] == "ready"
    assert ("." in session.session_key) == (sessions == DJANGOS)


def test_listing_both_middlewares_is_refused(configure):
    configure(MIDDLEWARE=[DJANGOS, OURS])
    with pytest.raises(ImproperlyConfigured, match=r"remove .* MIDDLEWARE"):
        Client().get("/")


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("http://ada:hunter2@n1:7700", 'not str; write KVGOSSIP = {"url": '),
        (None, "KVGOSSIP must be a dictionary"),
        ({"URL": "http://n1:7700"}, "KVGOSSIP has the unknown key 'URL'; its keys are url, token"),
    ],
)
def test_a_wrong_kvgossip_setting_is_named_with_its_remedy(configure, setting, message):
    configure(KVGOSSIP=setting)
    cache = Cache("cache/", {"OPTIONS": {"IGNORE_EXCEPTIONS": True}})
    for use in (SessionStore().create, lambda: cache.get("k"), lambda: SessionMiddleware(visit)):
        with pytest.raises(ImproperlyConfigured, match=message) as raised:
            use()
        assert "hunter2" not in str(raised.value)
