"""``kvgossip watch`` prints an expiry once, although a node may send it twice."""

import json

import pytest

from kvgossip.tools.watch import event_stream


def printed(*sent: str) -> list[str]:
    """Each event is its kind and its key."""
    events = event_stream._Events("/v1/kv/?watch", False, False, event_stream.OutageReporter())
    lines = [json.dumps({"event": kind, "key": key, "token": "t"}) for kind, key in map(str.split, sent)]
    shown = [event for line in lines for event in events.handle_line(f"{line}\n".encode())]
    return [f"{event['event']} {event['key']}" for event in shown]


def test_repeated_expiry_is_printed_once() -> None:
    assert printed("put a", "expire a", "expire b", "expire a") == ["put a", "expire a", "expire b"]


@pytest.mark.parametrize("between", ["put a", "conflict a", "reset -"])
def test_key_that_may_be_back_expires_again(between: str) -> None:
    assert printed("expire a", between, "expire a") == ["expire a", between, "expire a"]


def test_only_the_latest_expiries_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "RECENT_KEYS_MAX", 1)
    assert printed("expire a", "expire b", "expire b", "expire a") == ["expire a", "expire b", "expire a"]
