"""Django's sessions at one node, beyond what Django's own suite (``tests/clients/frameworks``) covers."""

import asyncio
import copy
import time
from datetime import timedelta

import pytest
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.exceptions import ImproperlyConfigured

from kvgossip.django.sessions import SessionStore
from tests.client.frameworks.django_settings import PREFIX
from tests.suites import cases

pytestmark = pytest.mark.usefixtures("configure")
LEGACY_ID = "a1" * 16


def saved(**items):
    session = SessionStore()
    session.update(items)
    session.save()
    return session


def read(cookie):
    return dict(SessionStore(cookie).items())


def only_entry(store):
    (key,) = store.list(PREFIX)
    return store.get_entry(key)


@pytest.fixture(params=["hashed", "legacy"])
def cookie(request, configure, store):
    """The cookie of a session with a user, as this release or 0.3.0 stores it."""
    if request.param == "hashed":
        return saved(user="ada").session_key
    store.set(PREFIX + LEGACY_ID, SessionStore().encode({"user": "ada"}), ttl=1_000)
    return f"{LEGACY_ID}.{store.session}"


def test_cycle_key_keeps_the_data_under_a_hashed_key_and_ends_the_old_session(cookie, store):
    session = SessionStore(cookie)
    session.cycle_key()
    session["page"] = 2
    session.save()
    assert (read(session.session_key), read(cookie)) == ({"user": "ada", "page": 2}, {})
    assert only_entry(store).key.startswith(f"{PREFIX}sha256.")


def test_the_async_methods_work(cookie):
    async def login_and_logout():
        session = SessionStore(cookie)
        await session.acycle_key()
        await session.aset("page", 2)
        await session.asave()
        new = session.session_key
        assert dict(await SessionStore(new).aitems()) == {"user": "ada", "page": 2}
        await session.aflush()
        assert [await session.aexists(key) for key in (cookie, new)] == [False, False]

    asyncio.run(login_and_logout())


@pytest.mark.slow
def test_no_part_of_a_key_is_a_cookie(store):
    id_ = saved(user="ada").session_key.partition(".")[0]
    key = only_entry(store).key
    assert id_ not in key
    for start in range(len(key)):
        for guess in (key[start:], key[start:].replace(".", "%2E"), f"../{key[start:]}"):
            assert read(guess) == {}
            SessionStore(guess).flush()
    assert only_entry(store).key == key


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_slow_request_does_not_undo_a_logout(cookie, store, is_changed):
    slow = SessionStore(cookie)
    assert slow["user"] == "ada"
    SessionStore(cookie).flush()
    if is_changed:
        slow["page"] = 2
    with pytest.raises(UpdateError):
        slow.save()
    assert store.count(PREFIX) == 0


def test_a_session_that_another_node_restored_stays_logged_out(cookie, store):
    entry = only_entry(store)
    SessionStore(cookie).flush()
    store.set(entry.key, entry.body, type=entry.type)
    assert not SessionStore().exists(cookie)
    assert read(cookie) == {}


def test_the_marker_of_a_logout_outlasts_a_session_with_a_long_expiry(store):
    session = saved(user="ada", _session_expiry=365 * 86_400)
    entry = only_entry(store)
    loaded = SessionStore(session.session_key)
    assert loaded["user"] == "ada"
    loaded.flush()
    (marker,) = store.mv.get(entry.key).entries
    assert marker.expires_ms > entry.expires_ms


def test_every_save_is_stored(cookie):
    session = SessionStore(cookie)
    for user in ("eve", "ada", 1, True):
        session["user"] = user
        session.save()
        assert repr(read(cookie)["user"]) == repr(user)


def test_saving_an_unchanged_session_renews_it_without_overwriting_it(cookie, store):
    idle, busy = SessionStore(cookie), SessionStore(cookie)
    assert idle["user"] == "ada"
    idle.modified = False
    busy["page"] = 2
    busy.save()
    store.touch(only_entry(store).key, 500)
    shortened = only_entry(store)
    idle.save()
    assert only_entry(store).expires_ms > shortened.expires_ms
    assert read(cookie) == {"user": "ada", "page": 2}


@cases("expiry", [-1, timedelta(days=-1), timedelta(0)], quick=2)
def test_an_expiry_in_the_past_ends_the_session(cookie, expiry):
    for session in (SessionStore(cookie), SessionStore()):
        session.set_expiry(expiry)
        session.save()
        session.save()
        assert read(session.session_key) == {}
        session.set_expiry(600)
        session.save()
        assert read(session.session_key)["_session_expiry"] == 600


def test_an_expiry_beyond_ten_years_is_ten_years(store):
    saved(_session_expiry=99 * 365 * 86_400)
    assert round((only_entry(store).expires_ms / 1_000 - time.time()) / 86_400) == 3_650


@pytest.mark.parametrize(
    "cookie", [None, "." * 9, "a" * 3_000, "abcdefgh." + "t" * 70_000, "ä\udcff/../\0.é,x"], ids=range(5)
)
def test_a_malformed_cookie_is_an_empty_session(cookie):
    assert SessionStore(cookie).load() == {}
    assert not SessionStore().exists(cookie)
    SessionStore(cookie).flush()


def test_a_key_can_be_created_only_once_but_again_after_a_delete(cookie):
    with pytest.raises(CreateError):
        SessionStore(cookie).save(must_create=True)
    SessionStore(cookie).delete()
    SessionStore(cookie).save(must_create=True)
    assert SessionStore().exists(cookie)
    with pytest.raises(CreateError):
        SessionStore(cookie).save(must_create=True)


def test_creating_a_session_survives_a_lost_response(configure, proxy):
    configure(KVGOSSIP={"url": proxy.urls})
    proxy.lose("PUT")
    SessionStore("chosen-key").save(must_create=True)
    assert SessionStore().exists("chosen-key")


def test_a_login_survives_the_loss_of_the_record_that_it_has_just_created(store):
    session = saved(cart="tea")
    store.delete(only_entry(store).key)
    session["user"] = "ada"
    session.save()
    assert read(session.session_key) == {"cart": "tea", "user": "ada"}


def test_a_cookie_whose_token_stalled_the_read_is_replaced(cookie, monkeypatch):
    monkeypatch.setattr("kvgossip.client.web_session.STALLED_READ_S", 0)
    session = SessionStore(cookie)
    assert session["user"] == "ada"
    assert session.modified


def test_a_session_can_be_copied(cookie):
    session = SessionStore(cookie)
    session["page"] = 2
    copy.deepcopy(session).save()
    assert read(cookie) == {"user": "ada", "page": 2}


def test_legacy_keys_can_be_hashed_while_a_request_runs(cookie, store):
    running, before = SessionStore(cookie), only_entry(store)
    running["page"] = 2
    assert SessionStore.hash_legacy_keys() == (LEGACY_ID in before.key)
    assert abs(only_entry(store).expires_ms - before.expires_ms) < 100_000
    running.save()
    assert read(cookie) == {"user": "ada", "page": 2}
    assert LEGACY_ID not in only_entry(store).key


def test_a_project_with_another_prefix_neither_accepts_nor_ends_a_session(cookie, configure):
    configure(KVGOSSIP_SESSION_PREFIX="payroll/sessions/")
    assert read(cookie) == {}
    SessionStore(cookie).flush()
    configure(KVGOSSIP_SESSION_PREFIX=PREFIX)
    assert read(cookie) == {"user": "ada"}


@pytest.mark.parametrize("prefix", [None, "", b"a/"])
def test_a_prefix_is_required_and_the_error_names_the_old_default(configure, prefix):
    configure(KVGOSSIP_SESSION_PREFIX=prefix)
    with pytest.raises(ImproperlyConfigured, match=r"KVGOSSIP_SESSION_PREFIX.*'django-sessions/'"):
        SessionStore()
