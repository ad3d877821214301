"""Tests the encoding and the states of invitations, and that no message leaks the key."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.security.invitation import (
    RETENTION_S,
    Invitation,
    InvitationError,
    InvitationState,
    IssuedInvitation,
    Redemption,
    is_applicant_id,
    is_invitation_id,
)

KEY = bytes(range(16))
TEXT = f"cf3841cc{KEY.hex()}@n1:7701,[fd78::1]:7701"
NOBODY = Redemption("0" * 32, at_s=1.0)
ADDRESSES = st.lists(st.sampled_from(["n1:7701", "10.0.0.1:7701", "[fd78::1]:7701"]), min_size=1, max_size=8)


@pytest.mark.slow
@given(st.binary(min_size=4, max_size=4), st.binary(min_size=16, max_size=16), ADDRESSES)
def test_invitation_text_round_trips(id_: bytes, key: bytes, addresses: list[str]) -> None:
    invitation = Invitation(id_.hex(), key, tuple(addresses))
    assert Invitation.parse(invitation.text) == invitation


@pytest.mark.parametrize("count", [1, 8])
def test_a_fingerprint_follows_the_addresses_and_is_not_one_of_them(count: int) -> None:
    invitation = Invitation("cf3841cc", KEY, ("n1:7701",) * count, "9f3a61c2")
    assert invitation.text == f"cf3841cc{KEY.hex()}@{'n1:7701,' * count}9f3a61c2.invalid:7701"
    assert Invitation.parse(invitation.text) == Invitation.parse(invitation.text.upper().replace("N1", "n1"))
    assert Invitation.parse(invitation.text) == invitation
    assert Invitation.parse(TEXT).fingerprint is None


@pytest.mark.parametrize(
    "pasted",
    [
        f"  {TEXT}\r\n",
        f"kvgossip serve --data-dir data --invitation {TEXT}",
        f"--invitation='{TEXT}'",
        f'"{TEXT}"',
        TEXT.upper().replace("N1", "n1").replace("FD", "fd"),
    ],
)
def test_invitation_is_extracted_from_pasted_text(pasted: str) -> None:
    assert Invitation.parse(pasted) == Invitation("cf3841cc", KEY, ("n1:7701", "[fd78::1]:7701"))


@pytest.mark.parametrize(
    "text", ["", "n1:7701", TEXT[1:], f"ab{TEXT}", TEXT.partition("@")[0], f"{TEXT.partition('@')[0]}@,"]
)
def test_truncated_invitation_is_rejected_without_being_quoted(text: str) -> None:
    with pytest.raises(InvitationError) as caught:
        Invitation.parse(text)
    assert KEY.hex()[1:] not in str(caught.value)


def test_str_and_repr_omit_the_key() -> None:
    invitation, issued = Invitation.parse(TEXT), IssuedInvitation("cf3841cc", KEY, 0.0, 60.0)
    assert KEY.hex() not in f"{invitation} {invitation!r} {issued} {issued!r} {issued.describe_state(0)}"
    assert repr(KEY) not in f"{invitation!r} {issued!r}"


@pytest.mark.slow
@given(st.floats(0, 4e9), st.floats(1, 1e6), st.none() | st.text(max_size=5))
def test_invitation_file_round_trips(created_s: float, ttl_s: float, node: str | None) -> None:
    issued = IssuedInvitation.generate(created_s, ttl_s)
    if node is not None:
        issued = issued.with_redemption(Redemption("a" * 32, created_s, node, "10.0.0.66"))
    applicant = "" if node is None else "a" * 32
    assert IssuedInvitation.decode(issued.id, issued.encode(), applicant_id=applicant) == issued


@given(
    st.binary(max_size=40)
    | st.sampled_from([b"[]", b'{"key": 1}', b'{"key":"00","made":1,"ends":2}', b"[" * 9_999])
)
def test_corrupt_file_is_rejected(raw: bytes) -> None:
    with pytest.raises(InvitationError):
        IssuedInvitation.decode("cf3841cc", raw)


def test_invitation_is_redeemable_by_one_applicant_until_it_expires() -> None:
    issued = IssuedInvitation("cf3841cc", KEY, created_s=0.0, expires_s=60.0)
    assert issued.state(59.9) is InvitationState.OPEN
    assert issued.is_redeemable_by("a" * 32, 59.9)
    assert issued.state(60.0) is InvitationState.EXPIRED
    assert not issued.is_redeemable_by("a" * 32, 60.0)
    used = issued.with_redemption(Redemption("a" * 32, 30.0, "n2", "10.0.0.2"))
    assert used.is_redeemable_by("a" * 32, 61.0), "its answer may have been lost"
    assert not used.is_redeemable_by("b" * 32, 31.0)


def test_an_invitation_from_a_clock_far_ahead_lapses_once_that_is_corrected() -> None:
    issued = IssuedInvitation("cf3841cc", KEY, created_s=4e9, expires_s=4e9 + 60)
    assert issued.state(4e9 - 5) is InvitationState.OPEN
    assert not issued.is_redeemable_by("a" * 32, 2e9)
    assert "set back" in issued.describe_state(2e9)


@pytest.mark.parametrize(
    ("issued", "description"),
    [
        (IssuedInvitation("cf3841cc", KEY, 0.0, 60.0), "expired at 1970-01-01 00:01 UTC"),
        (IssuedInvitation("cf3841cc", KEY, 0.0, 60.0, is_revoked=True), "was revoked"),
        (
            IssuedInvitation(
                "cf3841cc", KEY, 0.0, 60.0, redemption=Redemption("a" * 32, 30.0, "n2", "10.0.0.2")
            ),
            "was used at 1970-01-01 00:00 UTC by n2 from 10.0.0.2: if that was not you, change the secret",
        ),
        (
            IssuedInvitation("cf3841cc", KEY, 0.0, 60.0, redemption=Redemption("a" * 32)),
            "was used: if that was not you",
        ),
    ],
)
def test_state_description_explains_the_rejection(issued: IssuedInvitation, description: str) -> None:
    assert issued.describe_state(61.0).startswith(description)


def test_invitation_is_retained_for_a_day_after_use_and_expiry() -> None:
    issued = IssuedInvitation("cf3841cc", KEY, 0.0, 60.0)
    assert not issued.is_past_retention(RETENTION_S + 59)
    assert issued.is_past_retention(RETENTION_S + 60)
    assert not issued.with_redemption(Redemption("a" * 32, 100.0)).is_past_retention(RETENTION_S + 60)


@pytest.mark.parametrize("text", ["../../etc", "cf3841cc.", "CF3841CC", "cf3841c", "cf3841cc\n", ""])
def test_malformed_ids_are_rejected(text: str) -> None:
    assert not is_invitation_id(text)
    assert not is_applicant_id(text * 4)
