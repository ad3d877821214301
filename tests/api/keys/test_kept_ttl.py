"""``ttl=keep``: a conditional PUT that leaves the expiry time of a ``kv`` key as it is."""

import pytest

from tests.api.server import RunningServer


@pytest.mark.parametrize("ttl", ["5d", "never"])
def test_a_put_keeps_a_ttl_that_was_set_after_its_etag_was_read(server: RunningServer, ttl: str) -> None:
    url = f"/v1/kv/kept/{ttl}"
    etag = server.put(f"{url}?ttl=1h", b"old").headers["etag"]
    expires = server.call("POST", f"{url}?ttl={ttl}").headers.get("kv-expires")
    assert server.put(f"{url}?ttl=keep", b"new", If_Match=etag).status == 204
    stored = server.get(url)
    assert (stored.body, stored.headers.get("kv-expires")) == (b"new", expires)


@pytest.mark.parametrize(
    ("target", "headers", "problem"),
    [
        ("kv/kept/absent?", {"If_Match": "*"}, "precondition-failed"),
        ("kv/kept/absent?", {}, "bad-ttl"),
        ("mv/kept/absent?", {"If_Match": "*"}, "bad-ttl"),
        ("map/kept/absent?field=f&", {"If_Match": "*"}, "bad-ttl"),
    ],
)
def test_nothing_is_stored_if_there_is_no_ttl_to_keep(
    server: RunningServer, target: str, headers: dict[str, str], problem: str
) -> None:
    assert server.put(f"/v1/{target}ttl=keep", b"new", **headers).problem == problem
    assert server.get(f"/v1/{target.rstrip('?&')}").status == 404
