"""``/v1/accounts`` rejects bad requests without changing anything."""

from collections.abc import Iterator
from unittest.mock import ANY

import pytest

from kvgossip.api.admin.accounts import BODY_BYTES_MAX
from tests.api.replicating_server import ADMIN, replicating_server
from tests.api.server import RunningServer

HEADERS = {"Authorization": f"Bearer {ADMIN}"}


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once, because these requests never take the fast path."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    with replicating_server(tmp_path_factory.mktemp("node")) as server:
        body = b'{"token": true, "grant": ["read a/"]}'
        assert server.call("PUT", "/v1/accounts/app", body, HEADERS).status == 200
        yield server


@pytest.mark.parametrize(
    ("method", "name", "body", "problem"),
    [
        ("PUT", "new", b"", "bad-body"),
        ("PUT", "new", b"[]", "bad-body"),
        ("PUT", "new", b'{"token": "chosen"}', "bad-body"),
        ("PUT", "new", b'{"token": true, "revoke": []}', "bad-body"),
        ("PUT", "new", b'{"token": true, "grant": "write"}', "bad-body"),
        ("PUT", "new", b'{"token": true, "grant": [""]}', "bad-body"),
        ("PUT", "new", b'{"token": true, "grant": ["token sha256:00"]}', "bad-body"),
        ("PUT", "new", b'{"token": true, "grant": ["operate a/"]}', "bad-body"),
        ("PUT", "new", b'{"token": true, "grant": ["read \xff"]}', "bad-body"),
        ("PUT", "new", rb'{"token": true, "grant": ["read \"\\ud800\""]}', "bad-body"),
        ("PUT", "new", b'{"password": ""}', "bad-body"),
        pytest.param("PUT", "new", b'{"password": "%b"}' % (b"x" * BODY_BYTES_MAX), "bad-body", id="large"),
        ("PUT", "a:b", b'{"token": true}', "bad-target"),
        ("PUT", "a%0Ab", b'{"token": true}', "bad-target"),
        ("PUT", "new?max-wait=soon", b'{"token": true}', "bad-parameter"),
        ("PUT", "new", b'{"grant": ["read"]}', "no-such-account"),
        ("PUT", "app", b'{"token": true}', "account-conflict"),
        ("PATCH", "app", b'{"drop_old": "all"}', "bad-body"),
        ("PATCH", "app", b'{"drop_old": "token", "token": true}', "bad-body"),
        ("PATCH", "app", b'{"grant": ["observe"], "revoke": ["observe"]}', "bad-body"),
        ("PATCH", "app", b'{"revoke": ["read a/", "observe"]}', "no-such-account"),
        ("PATCH", "app", b'{"wait": true, "token": true}', "bad-body"),
        ("PATCH", "app", b'{"revoke_credentials": [""]}', "bad-body"),
        ("PATCH", "app", b'{"revoke_credentials": ["000000000000"], "drop_old": "token"}', "bad-body"),
        ("PATCH", "app", b'{"revoke_credentials": ["000000000000"]}', "no-such-account"),
        ("PATCH", "new", b'{"token": true}', "no-such-account"),
        ("PATCH", "admin", b'{"revoke": ["operate"]}', "account-conflict"),
        ("DELETE", "admin", None, "account-conflict"),
    ],
)
def test_bad_request_changes_nothing(
    server: RunningServer, method: str, name: str, body: bytes | None, problem: str
) -> None:
    before = server.node.replica.status().root
    assert server.call(method, f"/v1/accounts/{name}", body, HEADERS).problem == problem
    assert server.node.replica.status().root == before


def test_listing_has_no_hashes(server: RunningServer) -> None:
    credential = {"id": ANY, "type": "token", "created_ms": ANY, "node": "n1"}
    common = {"passwords": 0, "tokens": 1, "is_replicated": True, "credentials": [credential]}
    assert server.call("GET", "/v1/accounts", None, HEADERS).json()["accounts"] == [
        {"name": "admin", "rights": ["operate", "write"], **common},
        {"name": "app", "rights": ["read a/"], **common},
    ]
