"""Which keys a command hears of: those whose name, value or type has changed."""

from types import SimpleNamespace

import pytest

from kvgossip.cli.watch import pending_changes as held
from kvgossip.cli.watch.pending_changes import Held


@pytest.fixture
def keys(monkeypatch: pytest.MonkeyPatch) -> Held:
    """Two keys that a command has heard of."""
    monkeypatch.setattr(held, "SETTLE_S", 0.0)
    keys = Held(keeps_events=True)
    put(keys, "a", "1")
    put(keys, "b", "1")
    assert keys.take_changed() is None, "not everything has come"
    keys.take("present", {})
    assert keys.take_changed() == ["a", "b"]
    return keys


def put(keys: Held, key: str, value: str, type_: str = "text/plain", **more: object) -> None:
    keys.take("put", {"key": key, "value": value, "type": type_, **more})


def test_values_types_and_names_are_news(keys: Held) -> None:
    put(keys, "a", "2")
    put(keys, "b", "1", "text/html")
    put(keys, "c", "1")
    assert keys.take_changed() == ["a", "b", "c"]
    keys.take("delete", {"key": "a"})
    keys.take("expire", {"key": "c"})
    assert keys.take_changed() == ["a", "c"]
    assert keys.events is not None
    assert list(keys.events) == ["b"]


def test_a_renewal_is_none(keys: Held) -> None:
    put(keys, "a", "1", etag="2", stamp="2", expires_ms=2)
    assert keys.take_changed() is None
    assert keys.events is not None
    assert keys.events["a"]["expires_ms"] == 2, "whoever asks later gets the latest"


def test_what_changed_back_is_none(keys: Held) -> None:
    put(keys, "a", "2")
    put(keys, "a", "1")
    assert keys.take_changed() is None


def test_what_is_skipped_is_no_news_and_a_later_change_is(keys: Held) -> None:
    put(keys, "a", "2")
    keys.skip()
    put(keys, "b", "2")
    assert keys.take_changed() == ["b"]


def test_a_key_in_doubt_is_news_whatever_it_holds(keys: Held) -> None:
    keys.take("delete", {"key": "a"})
    for key in ("a", "b"):
        keys.doubt(key)
    assert keys.take_changed() == ["a", "b"]
    assert keys.take_changed() is None


def test_a_node_that_begins_anew_tells_what_differs(keys: Held) -> None:
    keys.take("reset", {"reason": "x"})
    put(keys, "b", "1")
    assert keys.take_changed() is None, "not everything has come"
    keys.take("present", {})
    assert keys.take_changed() == ["a"]


def test_siblings_are_compared_in_any_order(keys: Held) -> None:
    siblings = [{"value": "1", "type": "a/b", "dot": "1"}, {"value": "2", "type": "a/b", "dot": "2"}]
    keys.take("conflict", {"key": "a", "values": siblings})
    assert keys.take_changed() == ["a"]
    keys.take("conflict", {"key": "a", "values": [siblings[1], siblings[0] | {"dot": "3"}]})
    assert keys.take_changed() is None


def test_the_command_waits_until_changes_settle(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = [100.0]
    monkeypatch.setattr(held, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    keys = Held(keeps_events=False)
    keys.take("present", {})
    assert keys.wait_s() == pytest.approx(held.SETTLE_S)
    for number in range(30):  # without an end
        now_s[0] += held.SETTLE_S / 2
        put(keys, "a", str(number))
        if keys.take_changed() is not None:
            break
    assert now_s[0] == pytest.approx(100 + held.SETTLE_S_MAX, abs=held.SETTLE_S)
    assert keys.wait_s() is None
