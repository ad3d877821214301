"""Rights: their lines, and what each of them reaches."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.permissions import EVERYTHING, Act, Permission, Permissions, RightError

texts = st.text('a/ "\n\t%é', max_size=4)
keyed = st.builds(Permission, st.sampled_from([Act.READ, Act.WRITE]), texts)
rights = st.one_of(keyed, st.sampled_from([Permission(Act.OBSERVE), Permission(Act.OPERATE)]))


@given(rights)
def test_a_line_gives_its_right_back(right):
    line = str(right)
    assert "\n" not in line
    assert Permission.parse(line) == right


@given(st.lists(rights, max_size=4), keyed, texts)
def test_a_right_to_a_prefix_is_the_right_to_every_key_below_it(held, needed, rest):
    held = Permissions(held)
    if held.allows(needed):
        assert held.allows(Permission(needed.act, needed.prefix + rest))
        assert held.may_read((needed.prefix + rest).encode())


@given(st.lists(rights, max_size=4), texts)
def test_whoever_may_write_a_key_may_read_it(held, name):
    held = Permissions(held)
    assert held.may_read(name.encode()) or not held.may_write(name.encode())


@given(st.lists(rights, max_size=4), rights)
def test_a_further_right_takes_none_away(held, further):
    before, after = Permissions(held), Permissions([*held, further])
    assert after.allows(further)
    assert all(after.allows(right) for right in before)


def test_an_account_without_rights_may_do_nothing():
    nobody = Permissions([])
    assert not any(nobody.allows(Permission(act)) for act in Act)
    assert not nobody.may_read(b"flags/a")


def test_without_accounts_everything_is_allowed():
    assert all(EVERYTHING.allows(Permission(act)) for act in Act)
    assert EVERYTHING.readable == (b"",)


def test_prefixes_within_others_are_left_out():
    held = Permissions([Permission(Act.READ, "b/"), Permission(Act.READ, "a/x"), Permission(Act.WRITE, "a/")])
    assert held.readable == (b"a/", b"b/")
    assert held.writable == (b"a/",)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("fly", "not a permission"),
        ("operate app/", "takes no prefix"),
        ('read "a', "not a valid JSON string"),
        ("", "not a permission"),
    ],
)
def test_what_is_no_right_is_named(line, reason):
    with pytest.raises(RightError, match=reason):
        Permission.parse(line)
