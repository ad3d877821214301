"""A prefix selects no more keys than its caller meant, and a delete leaves no other type unnoticed."""

from uuid import uuid4

import pytest

from kvgossip import Client, Conflict
from tests.api.server import url_of
from tests.client.blocking_adapter import values_of

ROWS = ("kv/{}name", "mv/{}cart", "set/{}roles?member=admin", "map/{}profile?field=email")


@pytest.fixture
def prefix():
    return f"{uuid4()}/"


def present(server, prefix):
    return [server.get(f"/v1/{row.format(prefix)}").status < 300 for row in ROWS]


def fill(server, prefix, rows=ROWS):
    for row in rows:
        server.call("PUT", f"/v1/{row.format(prefix)}", None if row.startswith("set") else b"1")


@pytest.mark.parametrize(
    ("ending", "remedy"), [("1", "partial_prefix=True"), ("é", "separator"), ("*", "pattern")]
)
def test_a_prefix_must_end_with_a_separator(kv, prefix, ending, remedy):
    kv.set(f"{prefix}{ending}0/name", 1)
    for call in (kv.delete_prefix, kv.follow, kv.watch, lambda text: kv.history.revert_prefix(text, 0)):
        with pytest.raises(ValueError, match=remedy):
            call(prefix + ending)
    assert kv.count(prefix + ending) == 1


def test_a_partial_prefix_is_accepted_on_request(kv, prefix):
    kv.history.enable(prefix, keep="1d")
    kv.set(key := f"{prefix}tmp2", 1)
    with kv.follow(f"{prefix}tmp", partial_prefix=True) as keys:
        assert values_of(keys) == {"2": 1}
    changes = kv.watch(f"{prefix}tmp", partial_prefix=True)
    assert next(changes).key == key
    changes.close()
    assert kv.history.revert_prefix(f"{prefix}tmp", 0, dry_run=True, partial_prefix=True).is_complete
    with pytest.raises(ValueError, match="empty"):
        kv.delete_prefix("", partial_prefix=True)
    assert kv.delete_prefix(f"{prefix}tmp", partial_prefix=True) == 1


@pytest.mark.parametrize("other", ROWS[1:])
def test_another_type_stops_a_prefix_delete(kv, server, prefix, other):
    fill(server, prefix, [ROWS[0], other])
    with pytest.raises(Conflict, match='types="all"'):
        kv.delete_prefix(prefix)
    assert sum(present(server, prefix)) == 2


@pytest.mark.parametrize(
    ("types", "kept"), [("all", "0000"), ("kv", "0111"), ("mv,set", "1001"), (["map"], "1110")]
)
def test_only_the_chosen_types_are_deleted(kv, server, prefix, types, kept):
    fill(server, prefix)
    assert kv.delete_prefix(prefix, types=types) == kept.count("0")
    assert present(server, prefix) == [digit == "1" for digit in kept]


@pytest.mark.parametrize("types", ["", [], "kv,sets", "all,kv"])
def test_unknown_types_delete_nothing(kv, server, prefix, types):
    fill(server, prefix)
    with pytest.raises(ValueError, match="types"):
        kv.delete_prefix(prefix, types=types)
    assert all(present(server, prefix))


def test_claims_are_no_other_type_but_a_users_map_of_that_name_is(server, prefix):
    with Client(url_of(server)) as kv:
        holders = kv.maps[f"{prefix}a~holders"]
        holders.update({'claim "e" 0123abcd': {}, 'release "e"': True})
        kv.set(f"{prefix}a", 1)
        assert kv.delete_prefix(prefix) == 1
        holders["ada"] = 1
        with pytest.raises(Conflict):
            kv.delete_prefix(prefix)
