"""The common prefix of keys."""

from hypothesis import given
from hypothesis import strategies as st

from kvgossip.service.prefixes import common_prefix


@given(st.lists(st.text("ab/", max_size=4), min_size=1, max_size=4))
def test_the_common_prefix_is_the_longest_that_all_keys_have(keys: list[str]) -> None:
    candidates = (keys[0][:size] for size in range(len(keys[0]) + 1))
    longest = max(prefix for prefix in candidates if all(key.startswith(prefix) for key in keys))
    assert common_prefix(keys) == longest
    assert common_prefix([key.encode() for key in keys]) == longest.encode()
