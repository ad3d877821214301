import pytest

from kvgossip.client.entry import Entry
from kvgossip.client.following.live_mapping import LiveMapping
from kvgossip.client.values import decode, encode

DEEP = b"[" * 100_000
"""Nested more deeply than Python's JSON parser allows."""


@pytest.mark.parametrize(
    "value", ["text", "", "é😀", b"\xff\x00", b"", True, None, 0, -1.5, [1, "a"], {"a": {"b": None}}]
)
def test_a_value_comes_back_as_it_was_set(value):
    assert decode(*encode(value)) == value
    assert type(decode(*encode(value))) is type(value)


def test_values_that_json_cannot_represent_are_rejected():
    for value in (object(), {1, 2}, float("nan")):
        with pytest.raises((TypeError, ValueError)):
            encode(value)


@pytest.mark.parametrize(
    ("body", "content_type", "value"),
    [
        (b"on", "text/plain; charset=utf-8", "on"),
        ("é".encode("latin-1"), "text/plain; charset=latin-1", "é"),
        ("é".encode("latin-1"), "text/plain", b"\xe9"),
        (b"a", "text/plain; charset=no-such", b"a"),
        (b"{", "application/json", b"{"),
        (DEEP, "application/json", DEEP),
        (b"[1]", "application/problem+json", [1]),
        (b"a", "application/octet-stream", b"a"),
        (b"a", "", b"a"),
    ],
)
def test_a_value_is_decoded_by_its_content_type(body, content_type, value):
    assert decode(body, content_type) == value


@pytest.mark.parametrize(
    ("body", "value"),
    [
        (b"true", True),
        (b"0", 0),
        (DEEP, DEEP.decode()),
        (b"on", True),
        (b"Yes\n", True),
        (b"OFF", False),
        (b"no", False),
        (b"False", False),
        (b'"off"', "off"),
        (b'{"a": 1}', {"a": 1}),
        (b"\xff", b"\xff"),
    ],
)
def test_flags_that_were_set_by_curl_are_json(body, value):
    flags = LiveMapping("", json=True, on_change=None, cache_file=None)
    assert flags._decode("a", Entry("a", body, "text/plain")) == value


@pytest.mark.parametrize("content_type", ["text/plain", "application/json", "application/octet-stream"])
@pytest.mark.parametrize("body", [b"ture", b"NaN", b"[Infinity]", b"\xff", b"disabled"])
def test_a_flag_that_is_not_json_is_falsy(body, content_type):
    flags = LiveMapping("", json=True, on_change=None, cache_file=None)
    assert not flags._decode("a", Entry("a", body, content_type))
