"""Listings and notifications omit the claims of a keep-alive, but never a user's data."""

from urllib.parse import quote

import pytest

from kvgossip import Client
from kvgossip.service.keyspace import listing
from tests.waiting import until

# The fields as the client of 0.11.0 writes them.
CLAIM = 'claim "5d41402abc4b2a76" 0badcafe'
RELEASE = 'release "5d41402abc4b2a76"'
CLAIM_BODY = b'{"value_base64": "dg==", "type": "text/plain", "stamp": [1, 0], "until_s": 1.5}'


def put_field(port, name="x~holders", field=CLAIM, ttl="1h", content_type="application/json"):
    target = f"/v1/map/{name}?field={quote(field)}" + (f"&ttl={ttl}" if ttl else "")
    body = b"true" if field == RELEASE else CLAIM_BODY
    assert port.http.put(target, body, **{"Content-Type": content_type}).status == 201


def test_discovery_finds_only_the_key_of_two_holders(port):
    redis = port.connect()
    with Client(f"http://127.0.0.1:{port.http.port}") as client:
        with client.keep_alive("web/a", "v", ttl=3600), client.keep_alive("web/a", "v", ttl=3600):
            until(lambda: redis("exists web/a~holders"), "a claim has been filed")
            assert redis("scan 0 match web/*") == [b"0", [b"web/a"]]
        assert {field.split()[0] for field in redis("hkeys web/a~holders")} == {b"claim", b"release"}
        assert redis("scan 0 match web/*") == [b"0", []]


@pytest.mark.parametrize("fields", [[CLAIM], [RELEASE], [CLAIM, RELEASE]])
def test_no_listing_has_claims_whose_key_has_gone(port, fields):
    redis = port.connect()
    for field in fields:
        put_field(port, field=field)
    assert redis.pipeline("keys *", "keys x~holders", "dbsize", "randomkey") == [[], [], 0, None]
    assert redis.pipeline("scan 0", "scan 0 type hash") == [[b"0", []]] * 2
    assert redis.pipeline("multi", "keys *", "exec")[-1] == [[]]
    assert b"db0" not in redis("info keyspace")
    assert redis("hlen x~holders") == len(fields)


def test_a_script_lists_no_claims(port):
    put_field(port)
    assert port.connect()("eval", "return redis.call('keys', '*')", 0) == []


def test_the_estimate_of_a_database_omits_claims(port, monkeypatch):
    monkeypatch.setattr(listing, "EXACT_COST_MAX", 0)
    put_field(port)
    redis = port.connect()
    redis("set x v")  # not in a pipeline with INFO, which samples only committed rows
    assert b"db0:keys=1," in redis("info keyspace")


@pytest.mark.parametrize(
    "difference", [{"name": "y"}, {"field": "release 1.0"}, {"ttl": ""}, {"content_type": "text/plain"}]
)
def test_a_map_that_only_resembles_claims_is_listed(port, difference):
    put_field(port, **difference)
    name = difference.get("name", "x~holders").encode()
    assert port.connect().pipeline(("expire", name, 3600), "keys *", "randomkey") == [1, [name], name]


def test_a_hash_of_a_redis_client_is_listed_whatever_it_contains(port):
    redis = port.connect()
    redis.pipeline("set x v", ("hset", "x~holders", RELEASE, "true"), "expire x~holders 3600")
    assert redis("keys *") == [b"x", b"x~holders"]


@pytest.mark.parametrize("field", ["a", "middle", "z"])
def test_a_hash_that_also_has_claims_is_listed(port, field):
    redis = port.connect()
    put_field(port)
    put_field(port, field=RELEASE)
    assert redis.pipeline(f"hset x~holders {field} v", "keys *") == [1, [b"x~holders"]]
    assert redis.pipeline(f"hdel x~holders {field}", "keys *") == [1, []]


def test_claims_do_not_remove_the_name_of_a_set_from_listings(port):
    redis = port.connect()
    redis("sadd x~holders m")
    put_field(port)
    assert redis("keys *") == [b"x~holders"]


def test_a_scan_continues_after_a_page_of_claims(port, monkeypatch):
    monkeypatch.setattr("kvgossip.resp.commands.scanning.COUNT_MIN", 2)
    redis = port.connect()
    for key in "abc":
        put_field(port, f"{key}~holders")
    redis("hset z f v")
    cursor, names = redis("scan 0")
    assert (names, redis("scan", cursor)) == ([], [b"0", [b"z"]])


def test_a_flush_deletes_unlisted_claims(port):
    put_field(port, "@kvgossip-db/1/x~holders")
    replies = port.connect().pipeline("select 1", "keys *", "exists x~holders", "flushdb", "exists x~holders")
    assert replies == ["OK", [], 1, "OK", 0]


@pytest.mark.slow
def test_claims_are_written_and_expire_without_notifications(port):
    subscriber = port.connect()
    subscriber("psubscribe __keyspace@0__:*")
    put_field(port, "w~holders")
    put_field(port, ttl="0.05")
    put_field(port, "y~holders", "own")
    assert subscriber.read()[2:] == [b"__keyspace@0__:y~holders", b"hset"]
    put_field(port, "z~holders", "own", ttl="0.05")
    event = None
    while event != b"del":
        _, _, channel, event = subscriber.read()
        assert channel == b"__keyspace@0__:z~holders"
