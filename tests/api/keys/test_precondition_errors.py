"""A failed precondition says why: the client may have sent the very version that the key has."""

import pytest

from tests.api.server import Answer, Served

KINDS = ("kv", "mv")


def why(answer: Answer) -> str:
    assert (answer.status, answer.problem) == (412, "precondition-failed")
    return str(answer.json()["detail"])


@pytest.mark.parametrize("kind", KINDS)
def test_a_deleted_key_is_named_as_such(served: Served, kind: str) -> None:
    target = f"/v1/{kind}/why/deleted"
    served.put(target, b"1")
    etag = served.call("DELETE", target).headers["etag"]
    assert why(served.put(target, b"2", If_Match=etag)) == (
        "the key was deleted, so no ETag matches; to create the key, send If-None-Match: *"
    )
    assert why(served.call("DELETE", target, headers={"If-Match": "*"})) == (
        "the key was deleted, so no ETag matches"
    )


@pytest.mark.parametrize("kind", KINDS)
def test_an_expired_value_is_named_as_such(served: Served, kind: str) -> None:
    target = f"/v1/{kind}/why/expired"
    etag = served.put(f"{target}?ttl=0.001", b"1").headers["etag"]
    while served.get(target).status == 200:
        pass
    assert "the value has expired" in why(served.put(target, b"2", If_Match=etag))


@pytest.mark.parametrize("kind", KINDS)
def test_a_key_that_never_was_is_named_as_such(served: Served, kind: str) -> None:
    assert "the key has no value on this node" in why(served.put(f"/v1/{kind}/why/none", b"2", If_Match="*"))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_a_weak_etag_is_named_with_who_made_it_weak(served: Served, kind: str, method: str) -> None:
    target = f"/v1/{kind}/why/weak"
    etag = served.put(target, b"1").headers["etag"]
    answer = served.call(method, target, b"2", {"If-Match": f"W/{etag}"})
    detail = why(answer)
    assert "weak ETag" in detail
    assert "set gzip off for kvgossip" in detail
    assert served.call("PUT", target, b"2", {"If-Match": etag}).status == 204


@pytest.mark.parametrize("kind", KINDS)
def test_another_version_is_named(served: Served, kind: str) -> None:
    target = f"/v1/{kind}/why/other"
    old = served.put(target, b"1").headers["etag"]
    new = served.put(target, b"2").headers["etag"]
    for headers in ({"If-Match": old}, {"If-None-Match": "*"}):
        assert new.strip('"') in why(served.call("PUT", target, b"3", headers))
    assert "without the quotes" in why(served.put(target, b"3", If_Match='"*"'))
