import pytest

from kvgossip.security.auth import login_throttle as brake
from kvgossip.security.auth.login_throttle import FORGET_S, FREE_COUNT, PAUSE_S_MAX, LoginThrottle, place_of


@pytest.mark.parametrize(
    ("client", "place"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("2001:db8:1:2::9", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("", ""),
        ("x" * 1_000, "x" * 64),
    ],
)
def test_a_place_is_an_ipv4_address_or_the_first_half_of_an_ipv6_address(client: str, place: str) -> None:
    assert place_of(client) == place


def test_pauses_begin_after_a_few_mistakes_and_double_up_to_a_minute() -> None:
    tried = LoginThrottle()
    pauses = [tried.note_wrong("a", 0.0) for _ in range(30)]
    assert pauses[: FREE_COUNT - 1] == [0.0] * (FREE_COUNT - 1)
    assert pauses[FREE_COUNT - 1 : FREE_COUNT + 3] == [0.5, 1.0, 2.0, 4.0]
    assert pauses[-1] == PAUSE_S_MAX
    assert tried.wait_s("a", 20.0) == PAUSE_S_MAX - 20
    assert tried.wait_s("b", 20.0) == 0


def test_mistakes_are_forgotten_after_a_while() -> None:
    tried = LoginThrottle()
    for _ in range(FREE_COUNT):
        tried.note_wrong("a", 0.0)
    assert tried.note_wrong("a", FORGET_S) > 0
    assert tried.note_wrong("a", 3 * FORGET_S) == 0


def test_the_table_of_places_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(brake, "PLACES_MAX", 3)
    tried = LoginThrottle()
    for number in range(10):
        tried.note_wrong(str(number), 0.0)
    assert len(tried) == 3
