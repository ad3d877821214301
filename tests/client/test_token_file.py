"""Both clients read their token file again when a node rejects the token."""

import os
import pickle
from contextlib import closing
from itertools import count

import pytest

from kvgossip import AccessDeniedError, Client
from kvgossip.client.entry_follower import EntryFollower
from kvgossip.client.http.request import Request
from kvgossip.client.nodes import credentials
from kvgossip.security.auth import authenticator
from tests.api.server import memory_node, serving, url_of
from tests.security.accounts import token, write_accounts
from tests.waiting import DEADLINE_S, until


class Site:
    """A node whose account ``app`` has the tokens ``old`` and ``new``, and a token file with the first."""

    def __init__(self, server, directory):
        self.server, self.url = server, url_of(server)
        self.accounts, self.file = directory / "accounts", directory / "token"
        self.file.write_text("old")

    def call(self, method, key, body=b"", secret="new"):
        return self.server.call(method, f"/v1/kv/{key}", body, headers={"Authorization": f"Bearer {secret}"})

    def revoke(self):
        write_accounts(self.accounts, app=[token("new"), "write app/"])
        until(lambda: self.call("GET", "app/x", secret="old").status == 401)

    def rotate(self):
        self.file.write_bytes(b"\xef\xbb\xbfnew\r\n")
        self.revoke()


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(authenticator, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(authenticator, "DEBOUNCE_S", 0.01)
    monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", str(tmp_path / "token"))
    accounts = write_accounts(
        tmp_path / "accounts", app=[token("old"), token("new"), "write app/"], admin=[token("admin"), "write"]
    )
    with serving(memory_node(accounts=accounts)) as server:
        yield Site(server, tmp_path)


@pytest.mark.slow
def test_no_request_fails_or_is_applied_twice(connect, site):
    reader, writer, counter, batcher = clients = [connect(site.url) for _ in range(4)]
    for client in clients:
        client.set("app/a", "1")
    site.rotate()
    assert reader.get("app/a") == "1"
    assert writer.set("app/b", "x" * 900_000, if_absent=True).is_new
    assert counter.counter("app/n").add(1) == 1
    batch = batcher.batch()
    for index in range(8):
        batch.set(f"app/batch/{index}", "x" * 900_000)
    assert [result.is_new for result in batch.run()] == [True] * 8


@pytest.mark.slow
def test_a_revoked_token_fails_until_the_file_has_a_valid_one(connect, site):
    kv = connect(site.url)
    site.revoke()
    for content in (b"old", b"", None, b"two words", b"new\xfc", b"ne"):
        site.file.unlink(missing_ok=True)
        if content is not None:
            site.file.write_bytes(content)
        with pytest.raises(AccessDeniedError, match="check the token"):
            kv.get("app/a")
    site.file.write_text("new")
    assert kv.get("app/a") is None


@pytest.mark.slow
def test_a_working_token_is_kept_until_it_lacks_a_permission(connect, site):
    kv = connect(site.url)
    site.file.write_text("not-valid-yet")
    assert kv.get("app/a") is None
    with pytest.raises(AccessDeniedError):
        kv.set("other", "1")
    kv.set("app/a", "1")
    site.file.write_text("admin")
    kv.set("other", "1")


def test_a_relative_symlink_is_followed_after_a_swap_and_a_chdir(site, tmp_path, monkeypatch):
    (tmp_path / "link").symlink_to("token")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", "link")
    with pickle.loads(pickle.dumps(Client(site.url))) as kv:
        monkeypatch.chdir("/")
        (tmp_path / "next").write_text("new")
        (tmp_path / "link").unlink()
        (tmp_path / "link").symlink_to("next")
        site.revoke()
        assert kv.get("app/a") is None


@pytest.mark.slow
def test_a_token_from_an_argument_or_a_variable_ignores_the_file(connect, site, monkeypatch):
    clients = [connect(site.url, token="wrong")]
    monkeypatch.setenv("KVGOSSIP_TOKEN", "wrong")
    for kv in [*clients, connect(site.url)]:
        with pytest.raises(AccessDeniedError):
            kv.get("app/a")


def test_a_pipe_is_not_opened_again(tmp_path):
    file = tmp_path / "token"
    file.write_text("old")
    account = credentials.ClientCredentials(token_file=file)
    file.unlink()
    os.mkfifo(file)
    assert not account.refresh_token("old")


@pytest.mark.slow
def test_a_request_is_resent_only_once(connect, site, monkeypatch):
    kv, numbers = connect(site.url), count()
    site.revoke()
    monkeypatch.setattr(credentials, "find_token", lambda *_: f"wrong-{next(numbers)}")
    with pytest.raises(AccessDeniedError):
        kv.get("app/a")
    assert next(numbers) == 1


def test_a_consumed_body_is_not_resent(site):
    with Client(site.url) as kv:
        site.rotate()
        with pytest.raises(AccessDeniedError):
            kv._pool.send(Request("POST", "/v1/batch", body_chunks=iter([b'{"op":"get","key":"app/a"}\n'])))


@pytest.mark.slow
def test_background_work_resumes_after_a_late_update_of_the_file(connect, site, caplog):
    changes = connect(site.url).watch("app/late", partial_prefix=True)
    site.call("PUT", "app/late", b"1")
    next(changes)
    with connect(site.url).keep_alive("app/me", "up", ttl=1), connect(site.url).follow("app/") as keys:
        site.revoke()
        until(lambda: "was interrupted" in caplog.text)
        site.call("DELETE", "app/me")
        site.file.write_text("new")
        site.call("PUT", "app/later", b"2")
        until(lambda: keys.get("later") and keys.get("me"))
    assert next(changes).key == "app/later"
    changes.close()


def test_a_rotation_is_no_outage_for_an_integration(site):
    errors = set()
    with (
        Client(site.url) as kv,
        closing(EntryFollower(kv, "app/", None, lambda *_: None, lambda _, error: errors.add(error))) as keys,
    ):
        keys.wait(DEADLINE_S)
        site.rotate()
        site.call("PUT", "app/a", b"1")
        until(lambda: "a" in keys or any(errors))
    assert errors == {None}
