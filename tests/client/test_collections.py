"""Counters, sets and maps through both clients. docs/reference/data-types.md describes their semantics."""

import asyncio

import pytest

import kvgossip
from kvgossip import Conflict
from tests.api.server import url_of


def test_an_increment_with_an_idempotency_key_is_applied_once(kv):
    kv.delete("client/visits")
    visits, name = kv.counter("client/visits"), f"{id(kv)}"
    assert [visits.add(), visits.add(10), visits.add(-1)] == [1, 11, 10]
    assert [visits.add(idempotency_key=name), visits.add(idempotency_key=name)] == [11, 11]
    assert kv.get("client/visits") == "11"
    kv.set("client/text", "x")
    with pytest.raises(Conflict) as raised:
        kv.counter("client/text").add()
    assert raised.value.problem == "not-a-number"
    with pytest.raises(TypeError):
        visits.add(1.5)


def test_touch_changes_only_the_expiry(kv):
    assert not kv.touch("client/none", 60)
    kv.set("client/session", "ada")
    etag = kv.get_entry("client/session").etag
    assert kv.touch("client/session", 60, if_match=etag)
    entry = kv.get_entry("client/session")
    assert (entry.value, entry.etag) == ("ada", etag)
    assert entry.expires_ms is not None
    assert kv.touch("client/session", None)
    assert kv.get_entry("client/session").expires_ms is None


def test_a_set_behaves_like_a_python_set(client):
    admins = client.sets["client/admins"]
    admins.add("ada")
    assert admins.update(["ada", "bob", "eve/ü"]) == 2
    assert "bob" in admins
    assert 7 not in admins
    assert set(admins) == admins == {"ada", "bob", "eve/ü"}
    assert admins | {"zoe"} == {"ada", "bob", "eve/ü", "zoe"}
    admins -= {"bob"}
    admins.remove("ada")
    with pytest.raises(KeyError):
        admins.remove("ada")
    with pytest.raises(TypeError):
        admins.update("letters")
    assert (len(admins), list(client.sets)) == (1, ["client/admins"])
    assert admins.touch(60)
    admins.clear()
    assert not admins.touch(60)
    assert not admins


def test_a_map_behaves_like_a_python_dict(client):
    site = client.maps["client/site"]
    fields = {"theme": "dark", "beta": True, "limits": {"a": [1]}, "raw": b"\xff"}
    for name, value in fields.items():
        site[name] = value
    assert {name: site[name] for name in site} == dict(site.items()) == fields
    assert site.add("hits", 3) == 3
    site.update({"theme": "light", "price": 4})
    assert (site["theme"], site.get("none", 7), site.sum(), len(site)) == ("light", 7, 7, 6)
    assert site.pop("price") == 4
    with pytest.raises(KeyError):
        del site["price"]
    with pytest.raises(TypeError):
        site.update({"theme": object()})
    assert "client/site" in list(client.maps)
    site.clear()
    assert dict(site) == {}


@pytest.mark.slow
def test_many_elements_come_in_pages(client):
    many = client.sets["client/many"]
    assert many.update(f"{number:04}" for number in range(1_500)) == 1_500
    assert [int(member) for member in many] == list(range(1_500))
    assert many.difference_update(map(str, range(1_000, 2_000))) == 500


def test_the_async_client_supports_sets_and_maps(server):
    async def use():
        async with kvgossip.AsyncClient(url_of(server)) as kv:
            admins, site = kv.sets["async/admins"], kv.maps["async/site"]
            await admins.add("ada")
            assert await admins.update(["ada", "bob"]) == 1
            await admins.discard("ada")
            assert (await admins.has("ada"), await admins.count()) == (False, 1)
            assert [member async for member in admins] == ["bob"]
            await site.set("theme", "dark", ttl=60)
            await site.update({"beta": True})
            assert await site.add("hits") == await site.sum() == 1
            assert [pair async for pair in site.items()] == [("beta", True), ("hits", 1), ("theme", "dark")]
            await site.delete("beta")
            assert [field async for field in site] == ["hits", "theme"]
            assert (await site.get("theme"), await site.get("beta", 7)) == ("dark", 7)
            assert "async/site" in [name async for name in kv.maps]
            for collection in (admins, site):
                assert await collection.touch(60)
                await collection.clear()
                assert await collection.count() == 0

    asyncio.run(use())


def test_none_as_a_field_never_selects_the_whole_map(client):
    cart = client.maps["client/cart"]
    cart.update({"tea": 1, "milk": 2})
    assert (cart.pop(None, 7), cart.get(None, 7), None in cart) == (7, 7, False)
    with pytest.raises(KeyError):
        cart.pop(None)
    with pytest.raises(TypeError):
        del cart[None]
    with pytest.raises(TypeError):
        cart[None]
    assert dict(cart.items()) == {"tea": 1, "milk": 2}


def test_none_as_a_field_never_selects_the_whole_map_of_the_async_client(server):
    async def use():
        async with kvgossip.AsyncClient(url_of(server)) as kv:
            cart = kv.maps["async/cart"]
            await cart.update({"tea": 1, "milk": 2})
            assert await cart.get(None, 7) == 7
            with pytest.raises(TypeError):
                await cart.delete(None)
            assert await cart.count() == 2

    asyncio.run(use())
