"""A failed precondition explains its cause, since even the key's current ETag can fail to match."""

import pytest

from tests.api.server import HttpResult, RunningServer
from tests.waiting import until

KINDS = ("kv", "mv")


def failure_detail(response: HttpResult) -> str:
    assert (response.status, response.problem) == (412, "precondition-failed")
    return str(response.json()["detail"])


@pytest.mark.parametrize("kind", KINDS)
def test_error_reports_deleted_key(server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/why/deleted"
    server.put(target, b"1")
    etag = server.call("DELETE", target).headers["etag"]
    put = failure_detail(server.put(target, b"2", If_Match=etag))
    delete = failure_detail(server.call("DELETE", target, headers={"If-Match": "*"}))
    assert ("deleted" in put, "If-None-Match: *" in put) == (True, True)
    assert ("deleted" in delete, "If-None-Match" in delete) == (True, False)


@pytest.mark.parametrize("kind", KINDS)
def test_error_reports_expired_value(server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/why/expired"
    etag = server.put(f"{target}?ttl=0.001", b"1").headers["etag"]
    until(lambda: server.get(target).status != 200)
    assert "has expired" in failure_detail(server.put(target, b"2", If_Match=etag))


@pytest.mark.parametrize("kind", KINDS)
def test_error_reports_missing_key(server: RunningServer, kind: str) -> None:
    assert "no value" in failure_detail(server.put(f"/v1/{kind}/why/none", b"2", If_Match="*"))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_error_explains_weak_etag(server: RunningServer, kind: str, method: str) -> None:
    target = f"/v1/{kind}/why/weak"
    etag = server.put(target, b"1").headers["etag"]
    response = server.call(method, target, b"2", {"If-Match": f"W/{etag}"})
    detail = failure_detail(response)
    assert "weak ETag" in detail
    assert "gzip off" in detail
    assert server.call("PUT", target, b"2", {"If-Match": etag}).status == 204


@pytest.mark.parametrize("kind", KINDS)
def test_error_reports_current_version(server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/why/other"
    old = server.put(target, b"1").headers["etag"]
    new = server.put(target, b"2").headers["etag"]
    for headers in ({"If-Match": old}, {"If-None-Match": "*"}):
        assert new.strip('"') in failure_detail(server.call("PUT", target, b"3", headers))
    assert "without the quotes" in failure_detail(server.put(target, b"3", If_Match='"*"'))
