"""The syntax of permissions, and what each one allows."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.permissions import (
    ALL_PERMISSIONS,
    Action,
    InvalidPermissionError,
    Permission,
    Permissions,
)

texts = st.text('a/ "\n\t%é', max_size=4)
key_permissions = st.builds(Permission, st.sampled_from([Action.READ, Action.WRITE]), texts)
permissions = st.one_of(
    key_permissions, st.sampled_from([Permission(Action.OBSERVE), Permission(Action.OPERATE)])
)


@given(permissions)
def test_permission_round_trips_through_its_text(permission):
    line = str(permission)
    assert "\n" not in line
    assert Permission.parse(line) == permission


@given(st.lists(permissions, max_size=4), key_permissions, texts)
def test_prefix_permission_covers_every_key_under_it(granted, required, rest):
    granted = Permissions(granted)
    if granted.allows(required):
        assert granted.allows(Permission(required.action, required.prefix + rest))
        assert granted.may_read((required.prefix + rest).encode())


@given(st.lists(permissions, max_size=4), texts)
def test_write_implies_read(granted, name):
    granted = Permissions(granted)
    assert granted.may_read(name.encode()) or not granted.may_write(name.encode())


@given(st.lists(permissions, max_size=4), permissions)
def test_adding_a_permission_never_revokes_another(granted, extra):
    before, after = Permissions(granted), Permissions([*granted, extra])
    assert after.allows(extra)
    assert all(after.allows(permission) for permission in before)


def test_account_without_permissions_may_do_nothing():
    empty = Permissions([])
    assert not any(empty.allows(Permission(action)) for action in Action)
    assert not empty.may_read(b"flags/a")


def test_without_accounts_everything_is_allowed():
    assert all(ALL_PERMISSIONS.allows(Permission(action)) for action in Action)
    assert ALL_PERMISSIONS.readable == (b"",)


def test_redundant_prefixes_are_dropped():
    granted = Permissions(
        [Permission(Action.READ, "b/"), Permission(Action.READ, "a/x"), Permission(Action.WRITE, "a/")]
    )
    assert granted.readable == (b"a/", b"b/")
    assert granted.writable == (b"a/",)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("fly", "not a permission"),
        ("operate app/", "takes no prefix"),
        ('read "a', "JSON string"),
        ("", "not a permission"),
    ],
)
def test_invalid_permission_is_rejected_with_a_reason(line, reason):
    with pytest.raises(InvalidPermissionError, match=reason):
        Permission.parse(line)
