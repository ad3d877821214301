"""Pagination and request targets, without a node."""

import json

import pytest

from kvgossip.client import listings
from kvgossip.client.http.request import Headers, HttpResponse
from kvgossip.client.http.urls import RawText, target_of


def read(listing, *documents):
    """Answer each page with the next document. Return the items, and the targets that were requested."""
    found, targets = [], []
    for page, document in zip(listing, documents, strict=True):
        targets.append(page.request.target)
        found += page.read(HttpResponse(200, Headers(), json.dumps(document).encode()))
    return found, targets


def test_a_listing_continues_after_an_empty_page_and_stops_at_its_limit():
    pages = [{"keys": keys, "cursor": f"c{at}"} for at, keys in enumerate([["a"], [], ["b", "c"]])]
    assert read(listings.keys("kv", "p/", limit=3), *pages) == (
        ["a", "b", "c"],
        [f"/v1/kv?prefix=p%2F&keys&limit={rest}" for rest in ("3", "2&cursor=c0", "2&cursor=c1")],
    )


def test_a_listing_ends_without_a_cursor():
    found, targets = read(listings.elements("map", "m"), {"fields": {"a": 1}, "cursor": None})
    assert (found, targets) == ([("a", 1)], ["/v1/map/m?limit=1000"])


def test_raw_text_is_sent_unchanged_and_other_bytes_are_rejected():
    text = RawText(b"\xff a/")
    assert target_of("map", text, {"field": text}) == "/v1/map/%FF%20a/?field=%FF%20a%2F"
    assert listings.count("kv", text).request.target == "/v1/kv?prefix=%FF%20a%2F&count"
    for use in (target_of, listings.keys, listings.elements):
        with pytest.raises(TypeError, match="string"):
            use("kv", bytes(text))
