"""Laws of invitations: texts and files go there and back, garbage is refused, and no message has the key."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.security.invitation import (
    KEPT_S,
    Invitation,
    InvitationError,
    Issued,
    State,
    Use,
    is_applicant,
    is_id,
)

KEY = bytes(range(16))
TEXT = f"cf3841cc{KEY.hex()}@n1:7701,[fd78::1]:7701"
NOBODY = Use("0" * 32, at_s=1.0)
ADDRESSES = st.lists(st.sampled_from(["n1:7701", "10.0.0.1:7701", "[fd78::1]:7701"]), min_size=1, max_size=8)


@pytest.mark.long
@given(st.binary(min_size=4, max_size=4), st.binary(min_size=16, max_size=16), ADDRESSES)
def test_a_text_goes_there_and_back(id_: bytes, key: bytes, addresses: list[str]) -> None:
    invitation = Invitation(id_.hex(), key, tuple(addresses))
    assert Invitation.parse(invitation.text) == invitation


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
def test_an_invitation_is_found_in_what_people_paste(pasted: str) -> None:
    assert Invitation.parse(pasted) == Invitation("cf3841cc", KEY, ("n1:7701", "[fd78::1]:7701"))


@pytest.mark.parametrize(
    "text", ["", "n1:7701", TEXT[1:], f"ab{TEXT}", TEXT.partition("@")[0], f"{TEXT.partition('@')[0]}@,"]
)
def test_what_is_cut_short_is_refused_without_showing_it(text: str) -> None:
    with pytest.raises(InvitationError) as caught:
        Invitation.parse(text)
    assert KEY.hex()[1:] not in str(caught.value)


def test_no_text_for_programmers_has_the_key() -> None:
    invitation, issued = Invitation.parse(TEXT), Issued("cf3841cc", KEY, 0.0, 60.0)
    assert KEY.hex() not in f"{invitation} {invitation!r} {issued} {issued!r} {issued.told(0)}"
    assert repr(KEY) not in f"{invitation!r} {issued!r}"


@pytest.mark.long
@given(st.floats(0, 4e9), st.floats(1, 1e6), st.none() | st.text(max_size=5))
def test_a_file_goes_there_and_back(made_s: float, lasts_s: float, node: str | None) -> None:
    issued = Issued.draw(made_s, lasts_s)
    if node is not None:
        issued = issued.used_by(Use("a" * 32, made_s, node, "10.0.0.66"))
    applicant = "" if node is None else "a" * 32
    assert Issued.decode(issued.id, issued.encode(), applicant=applicant) == issued


@given(
    st.binary(max_size=40)
    | st.sampled_from([b"[]", b'{"key": 1}', b'{"key":"00","made":1,"ends":2}', b"[" * 9_999])
)
def test_a_garbled_file_is_refused(raw: bytes) -> None:
    with pytest.raises(InvitationError):
        Issued.decode("cf3841cc", raw)


def test_an_invitation_is_open_until_its_end_and_to_one_applicant() -> None:
    issued = Issued("cf3841cc", KEY, made_s=0.0, ends_s=60.0)
    assert issued.state(59.9) is State.OPEN
    assert issued.is_for("a" * 32, 59.9)
    assert issued.state(60.0) is State.ENDED
    assert not issued.is_for("a" * 32, 60.0)
    used = issued.used_by(Use("a" * 32, 30.0, "n2", "10.0.0.2"))
    assert used.is_for("a" * 32, 61.0), "its answer may have been lost"
    assert not used.is_for("b" * 32, 31.0)


@pytest.mark.parametrize(
    ("issued", "told"),
    [
        (Issued("cf3841cc", KEY, 0.0, 60.0), "expired at 1970-01-01 00:01 UTC"),
        (Issued("cf3841cc", KEY, 0.0, 60.0, is_taken_back=True), "was revoked"),
        (
            Issued("cf3841cc", KEY, 0.0, 60.0, use=Use("a" * 32, 30.0, "n2", "10.0.0.2")),
            "was used at 1970-01-01 00:00 UTC by n2 from 10.0.0.2: if that was not you, change the secret",
        ),
        (Issued("cf3841cc", KEY, 0.0, 60.0, use=Use("a" * 32)), "was used: if that was not you"),
    ],
)
def test_a_refusal_says_what_became_of_an_invitation(issued: Issued, told: str) -> None:
    assert issued.told(61.0).startswith(told)


def test_an_invitation_is_remembered_for_a_day_after_its_use_and_its_end() -> None:
    issued = Issued("cf3841cc", KEY, 0.0, 60.0)
    assert not issued.is_forgotten(KEPT_S + 59)
    assert issued.is_forgotten(KEPT_S + 60)
    assert not issued.used_by(Use("a" * 32, 100.0)).is_forgotten(KEPT_S + 60)


@pytest.mark.parametrize("text", ["../../etc", "cf3841cc.", "CF3841CC", "cf3841c", "cf3841cc\n", ""])
def test_nothing_else_is_part_of_a_file_name(text: str) -> None:
    assert not is_id(text)
    assert not is_applicant(text * 4)
