"""The request target: keys are never normalized, and unknown parameters are rejected, not ignored."""

from contextlib import suppress
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http.query import decode_name, parse_query, read_flag, split_target
from tests.api.server import RunningServer


def test_unknown_parameter_error_suggests_close_match(server: RunningServer) -> None:
    response = server.put("/v1/kv/q?tll=1", b"x")
    assert (response.status, response.problem) == (400, "unknown-parameter")
    assert "mean 'ttl'" in str(response.json()["detail"])
    assert server.get("/v1/kv/q").status == 404


def test_unknown_parameter_without_close_match_lists_valid_ones(server: RunningServer) -> None:
    assert "accepts ttl, copies, replicas, max-wait." in str(
        server.put("/v1/kv/q?x=1", b"x").json()["detail"]
    )
    assert "accepts watch, wait, token, only-new, keys, max-staleness, copies, replicas, max-wait." in str(
        server.get("/v1/kv/q?x=1").json()["detail"]
    )


@pytest.mark.parametrize("target", ["/v1/kv/q?ttl=1", "/v1/status?pretty", "/livez?x", "/v1/mv/q?%74tl=1"])
def test_every_endpoint_rejects_unsupported_parameters(server: RunningServer, target: str) -> None:
    response = server.get(target)
    assert (response.status, response.problem) == (400, "unknown-parameter")


def test_a_parameter_given_twice_is_400(server: RunningServer) -> None:
    assert server.put("/v1/kv/q?ttl=1&ttl=2", b"x").problem == "bad-parameter"


@pytest.mark.parametrize("text", ["a=%ff", "a=%z", "a=%", "%c3=1"])
def test_invalid_percent_encoding_is_rejected(text: str) -> None:
    with pytest.raises(ProblemError):
        parse_query(text, ("a",))


def test_values_use_form_decoding() -> None:
    assert parse_query("a=x+y%2Bz%C3%A4=&&b", ("a", "b")) == {"a": "x y+zä=", "b": ""}


def test_flag_without_value_is_true() -> None:
    flags = [read_flag(parse_query(text, ("a",)), "a") for text in ("a", "a=", "a=true", "a=false", "")]
    assert flags == [True, True, True, False, False]
    with pytest.raises(ProblemError):
        read_flag({"a": "yes"}, "a")


# -- keys are opaque bytes: the raw target is decoded once and never normalized


@pytest.mark.slow
@given(st.binary(), st.sampled_from(["", "/", "/%"]))
def test_every_name_survives_percent_encoding(name: bytes, safe: str) -> None:
    safe = safe.replace("%", "")
    assert decode_name(quote(name, safe=safe)) == name
    assert decode_name("".join(f"%{byte:02x}" for byte in name)) == name


@pytest.mark.slow
@given(st.text(alphabet="%0aFg ", max_size=8))
def test_decoding_is_total(text: str) -> None:
    with suppress(ProblemError):
        assert decode_name(text) or not text


@pytest.mark.parametrize("bad", ["%", "%4", "%zz", "a%2", "%%41", "%+1", "% 1", "%4_"])
def test_invalid_escape_is_rejected(bad: str) -> None:
    with pytest.raises(ProblemError):
        decode_name(bad)


def test_plus_in_key_is_literal() -> None:
    assert decode_name("a+b") == b"a+b"


def test_absolute_form_target_is_accepted() -> None:
    assert split_target("http://host:1/v1/kv/a?x=1") == ("/v1/kv/a", "x=1")
    assert split_target("/v1/kv/http://a") == ("/v1/kv/http://a", "")


DISTINCT = [
    "a",
    "a/",
    "a//",
    "/a",
    "a/.",
    "a/..",
    "a/../b",
    "./a",
    ".",
    "..",
    "%00",
    "a%00",
    "a%20",
    "A",
    "a%0a",
]


def test_keys_are_not_path_normalized(server: RunningServer) -> None:
    for name in DISTINCT:
        assert server.put(f"/v1/kv/{name}", name.encode()).status == 201, name
    for name in DISTINCT:
        assert server.get(f"/v1/kv/{name}").body == name.encode()


def test_an_encoded_slash_equals_a_slash(server: RunningServer) -> None:
    server.put("/v1/kv/one%2Ftwo%2fthree", b"x")
    assert server.get("/v1/kv/one/two/three").body == b"x"


def test_unicode_is_not_normalized(server: RunningServer) -> None:
    server.put("/v1/kv/" + quote("\u00e9"), b"composed")
    assert server.get("/v1/kv/" + quote("e\u0301")).status == 404


@pytest.mark.parametrize("name", ["", "%ff", "%c3", "%ed%a0%80", "%zz", "%4", "k" * 1_025, "%41" * 1_025])
def test_a_bad_key_is_400_and_stores_nothing(server: RunningServer, name: str) -> None:
    for kind in ("kv", "mv"):
        response = server.put(f"/v1/{kind}/{name}", b"x")
        assert (response.status, response.problem) == (400, "bad-key")


def test_key_at_size_limit_is_accepted(server: RunningServer) -> None:
    longest = "%41" * 1_024
    assert server.put(f"/v1/kv/{longest}", b"x").status == 201
    assert server.get("/v1/kv/" + "A" * 1_024).body == b"x"


def test_a_key_over_the_limit_names_the_limit(server: RunningServer) -> None:
    document = server.put("/v1/kv/" + "k" * 1_025, b"x").json()
    assert (document["limit"], document["limit_value"]) == ("key_bytes_max", 1_024)


def test_empty_query_is_ignored(server: RunningServer) -> None:
    assert server.get("/v1/kv/q?").status == 404


def test_a_fragment_is_400(server: RunningServer) -> None:
    assert server.put("/v1/kv/a#b", b"x").problem == "bad-target"


def test_raw_bytes_in_the_target_are_400(server: RunningServer) -> None:
    for raw in (b"\xff", b"\xc3\xa4", b"\x01", b"\x00"):
        response = server.send_raw(b"GET /v1/kv/" + raw + b" HTTP/1.1\r\nHost: n\r\n\r\n")
        assert response.startswith(b"HTTP/1.1 400 ")
        assert b"/problems/bad-request" in response


@pytest.mark.parametrize(
    "target", ["/u", "/v1/kw", "/v1", "//v1/kv/a", "/V1/kv/a", "/v1/kw/a", "/livez/", "/v1/kv%2Fa"]
)
def test_an_unknown_path_is_404(server: RunningServer, target: str) -> None:
    response = server.get(target)
    assert (response.status, response.problem) == (404, "unknown-path")
