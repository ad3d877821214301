"""``ChangeTracker`` reports the keys whose existence, value or content type has changed."""

from types import SimpleNamespace

import pytest

from kvgossip.tools.watch import pending_changes
from kvgossip.tools.watch.pending_changes import ChangeTracker


@pytest.fixture
def tracker(monkeypatch: pytest.MonkeyPatch) -> ChangeTracker:
    """A tracker that has already reported two keys."""
    monkeypatch.setattr(pending_changes, "DEBOUNCE_S", 0.0)
    tracker = ChangeTracker(keeps_events=True)
    put(tracker, "a", "1")
    put(tracker, "b", "1")
    assert tracker.take_changed() is None, "the watch has not caught up"
    tracker.handle_event("present", {})
    assert tracker.take_changed() == ["a", "b"]
    return tracker


def put(tracker: ChangeTracker, key: str, value: str, type_: str = "text/plain", **more: object) -> None:
    tracker.handle_event("put", {"key": key, "value": value, "type": type_, **more})


def test_changed_values_types_and_keys_are_reported(tracker: ChangeTracker) -> None:
    put(tracker, "a", "2")
    put(tracker, "b", "1", "text/html")
    put(tracker, "c", "1")
    assert tracker.take_changed() == ["a", "b", "c"]
    tracker.handle_event("delete", {"key": "a"})
    tracker.handle_event("expire", {"key": "c"})
    assert tracker.take_changed() == ["a", "c"]
    assert tracker.events is not None
    assert list(tracker.events) == ["b"]


def test_ttl_renewal_is_not_reported(tracker: ChangeTracker) -> None:
    put(tracker, "a", "1", etag="2", timestamp="2", expires_ms=2)
    assert tracker.take_changed() is None
    assert tracker.events is not None
    assert tracker.events["a"]["expires_ms"] == 2, "the latest event is still kept"


def test_reverted_change_is_not_reported(tracker: ChangeTracker) -> None:
    put(tracker, "a", "2")
    put(tracker, "a", "1")
    assert tracker.take_changed() is None


def test_mark_reported_suppresses_only_earlier_changes(tracker: ChangeTracker) -> None:
    put(tracker, "a", "2")
    tracker.mark_reported()
    put(tracker, "b", "2")
    assert tracker.take_changed() == ["b"]


def test_invalidated_key_is_always_reported(tracker: ChangeTracker) -> None:
    tracker.handle_event("delete", {"key": "a"})
    for key in ("a", "b"):
        tracker.invalidate(key)
    assert tracker.take_changed() == ["a", "b"]
    assert tracker.take_changed() is None


def test_reset_reports_only_the_differences(tracker: ChangeTracker) -> None:
    tracker.handle_event("reset", {"reason": "x"})
    put(tracker, "b", "1")
    assert tracker.take_changed() is None, "the watch has not caught up"
    tracker.handle_event("present", {})
    assert tracker.take_changed() == ["a"]


def test_siblings_are_compared_in_any_order(tracker: ChangeTracker) -> None:
    siblings = [{"value": "1", "type": "a/b", "dot": "1"}, {"value": "2", "type": "a/b", "dot": "2"}]
    tracker.handle_event("conflict", {"key": "a", "values": siblings})
    assert tracker.take_changed() == ["a"]
    tracker.handle_event("conflict", {"key": "a", "values": [siblings[1], siblings[0] | {"dot": "3"}]})
    assert tracker.take_changed() is None


def test_debouncing_has_a_maximum_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = [100.0]
    monkeypatch.setattr(pending_changes, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    tracker = ChangeTracker(keeps_events=False)
    tracker.handle_event("present", {})
    assert tracker.wait_s() == pytest.approx(pending_changes.DEBOUNCE_S)
    for number in range(30):  # continuous changes
        now_s[0] += pending_changes.DEBOUNCE_S / 2
        put(tracker, "a", str(number))
        if tracker.take_changed() is not None:
            break
    assert now_s[0] == pytest.approx(100 + pending_changes.DEBOUNCE_S_MAX, abs=pending_changes.DEBOUNCE_S)
    assert tracker.wait_s() is None
