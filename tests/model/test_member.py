"""Merging, encoding and validation of member records and claims."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import EncodingError
from kvgossip.model.encoding.members import decode_member, encode_member
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import (
    ADDRESS_CHARS_MAX,
    HEALTH_PROBLEM_CHARS_MAX,
    HEALTH_PROBLEMS_MAX,
    INCARNATION_MAX,
    NODE_NAME_CHARS_MAX,
    TAG_KEY_CHARS_MAX,
    TAG_VALUE_CHARS_MAX,
    TAGS_MAX,
    ZONE_CHARS_MAX,
    Load,
    Member,
    MemberClaim,
    MemberRow,
    MemberState,
)
from tests.model.strategies import LAWS, member_claims, member_rows, members, mutated

MEMBER = Member(
    replica=ReplicaId(7),
    generation=Generation(2),
    version=3,
    name="n1",
    peer=Address("127.0.0.1:7701"),
    api="127.0.0.1:7700",
    software="0.1",
)
G2 = Generation(2)


# -- records -------------------------------------------------------------------------------------------------


@LAWS
@given(members, members, members)
def test_record_merge_is_a_join_that_returns_self_if_unchanged(a: Member, b: Member, c: Member) -> None:
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))
    assert a.merge(replace(a)) is a
    assert (a.merge(b) is a) == (a.merge(b) == a)


def test_later_generation_wins_over_any_version() -> None:
    restarted = replace(MEMBER, generation=Generation(3), version=0, peer=Address("10.0.0.9:7701"))
    assert MEMBER.merge(restarted) is restarted
    assert restarted.merge(MEMBER) is restarted
    assert restarted.is_restart_of(MEMBER)
    assert not replace(MEMBER, version=4).is_restart_of(MEMBER)


VOLATILE = [{"version": 9}, {"health_problems": ("disk-full",)}, {"load": Load(keys=5)}, {"root": 8}]
DURABLE = [{"generation": 3}, {"peer": "elsewhere:1"}, {"zone": "paris"}, {"tags": (("rack", "7"),)}]


@pytest.mark.parametrize("change", VOLATILE + DURABLE, ids=str)
def test_only_identity_and_address_changes_require_a_disk_write(change: dict[str, object]) -> None:
    assert replace(MEMBER, **change).differs_durably(MEMBER) == (change in DURABLE)  # type: ignore[arg-type]


def test_member_with_a_health_problem_is_unfit() -> None:
    assert MEMBER.is_healthy
    assert not replace(MEMBER, health_problems=("clock-wrong",)).is_healthy


# -- claims ----------------------------------------------------------------------------------------------


@LAWS
@given(member_claims, member_claims, member_claims)
def test_claim_merge_is_a_join_that_returns_self_if_unchanged(
    a: MemberClaim, b: MemberClaim, c: MemberClaim
) -> None:
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))
    assert a.merge(replace(a)) is a
    assert (a.merge(b) is a) == (not b.outranks(a))


@LAWS
@given(member_claims)
def test_refutation_outranks_the_claim_within_the_same_generation(claimed: MemberClaim) -> None:
    """This includes *down*, *left* and *forgotten*, because only the member itself can refute."""
    refuted = claimed.refuted()
    assert refuted.outranks(claimed)
    assert claimed.merge(refuted) is refuted
    assert refuted.state is MemberState.ALIVE
    assert refuted.generation == claimed.generation


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (MemberClaim(G2, 5, MemberState.ALIVE), MemberClaim(G2, 5, MemberState.SUSPECT)),
        (MemberClaim(G2, 5, MemberState.SUSPECT), MemberClaim(G2, 5, MemberState.DOWN)),
        (MemberClaim(G2, 5, MemberState.DOWN), MemberClaim(G2, 5, MemberState.LEFT)),
        (MemberClaim(G2, 5, MemberState.LEFT), MemberClaim(G2, 5, MemberState.FORGOTTEN)),
        (MemberClaim(G2, 5, MemberState.SUSPECT), MemberClaim(G2, 6, MemberState.ALIVE)),
        (MemberClaim(G2, 5, MemberState.DOWN), MemberClaim(G2, 6, MemberState.ALIVE)),
        (MemberClaim(G2, 6, MemberState.ALIVE), MemberClaim(G2, 6, MemberState.SUSPECT)),
        (MemberClaim(G2, 9, MemberState.FORGOTTEN), MemberClaim(Generation(3), 0, MemberState.ALIVE)),
    ],
    ids=str,
)
def test_precedence_row_by_row(old: MemberClaim, new: MemberClaim) -> None:
    """Claims are ranked by generation, then incarnation, then state."""
    assert new.outranks(old)
    assert not old.outranks(new)


def test_a_suspect_is_present_and_one_that_is_down_or_worse_is_not() -> None:
    present = [state for state in MemberState if MemberClaim(G2, 0, state).is_present]
    assert present == [MemberState.ALIVE, MemberState.SUSPECT]


def test_the_last_incarnation_cannot_be_refuted_and_none_beyond_it_is_accepted() -> None:
    MemberClaim(G2, INCARNATION_MAX).check()
    with pytest.raises(EncodingError, match="refuted"):
        MemberClaim(G2, INCARNATION_MAX, MemberState.SUSPECT).refuted()
    for claim in (
        MemberClaim(G2, INCARNATION_MAX + 1),
        MemberClaim(G2, -1),
        MemberClaim(Generation(0)),
        MemberClaim(Generation(1 << 32)),
    ):
        with pytest.raises(EncodingError):
            claim.check()


# -- bytes ---------------------------------------------------------------------------------------------------


@LAWS
@given(member_rows)
def test_member_row_round_trips(row: MemberRow) -> None:
    assert decode_member(encode_member(row)) == row


def test_volatile_fields_are_not_persisted() -> None:
    busy = replace(MEMBER, health_problems=("disk-full",), load=Load(keys=5), root=8)
    claim = MemberClaim(G2, 1, MemberState.DOWN)
    assert decode_member(encode_member(MemberRow(busy, claim, 9))).member == MEMBER


@LAWS
@given(st.binary(max_size=80) | mutated(member_rows.map(encode_member)))
def test_decoding_a_member_is_total(raw: bytes) -> None:
    try:
        row = decode_member(raw)
    except EncodingError:
        return
    row.member.check()
    row.claim.check()
    assert encode_member(row) == raw


# -- bounds --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "change",
    [
        {"name": ""},
        {"name": "x" * (NODE_NAME_CHARS_MAX + 1)},
        {"name": "two\nlines"},
        {"software": "\x1b[31m"},
        {"peer": ""},
        {"peer": "h" * (ADDRESS_CHARS_MAX + 1)},
        {"api": "a\0b"},
        {"zone": "z" * (ZONE_CHARS_MAX + 1)},
        {"zone": "a\tb"},
        {"tags": (("", "value"),)},
        {"tags": (("k" * (TAG_KEY_CHARS_MAX + 1), ""),)},
        {"tags": (("k", "v" * (TAG_VALUE_CHARS_MAX + 1)),)},
        {"tags": (("k", "two\nlines"),)},
        {"tags": (("k", "v"),) * (TAGS_MAX + 1)},
        {"tags": (("🜚" * TAG_KEY_CHARS_MAX, "🜚" * TAG_VALUE_CHARS_MAX),) * TAGS_MAX},
        {"health_problems": ("",)},
        {"health_problems": ("t" * (HEALTH_PROBLEM_CHARS_MAX + 1),)},
        {"health_problems": ("t",) * (HEALTH_PROBLEMS_MAX + 1)},
        {"replica": 0},
        {"replica": 1 << 64},
        {"generation": 0},
        {"generation": 1 << 32},
        {"version": -1},
        {"version": 1 << 48},
        {"features": 1 << 16},
    ],
    ids=lambda change: str(change)[:40],
)
def test_record_out_of_bounds_is_rejected(change: dict[str, object]) -> None:
    with pytest.raises(EncodingError):
        replace(MEMBER, **change).check()  # type: ignore[arg-type]


def test_longest_health_problems_fit_alongside_the_longest_valid_tags() -> None:
    """Otherwise peers would reject the record of a node as soon as it reports a problem."""
    count = max(n for n in range(64) if _is_valid(replace(MEMBER, tags=_tags_of(n))))
    assert 0 < count < 63
    health_problems = ("t" * HEALTH_PROBLEM_CHARS_MAX,) * HEALTH_PROBLEMS_MAX
    assert _is_valid(replace(MEMBER, tags=_tags_of(count), health_problems=health_problems))


def _tags_of(letters: int) -> tuple[tuple[str, str], ...]:
    """Sixteen tags, each with this many letters of four bytes."""
    return tuple((f"k{i:02}", "🜚" * letters) for i in range(TAGS_MAX))


def _is_valid(member: Member) -> bool:
    try:
        member.check()
    except EncodingError:
        return False
    return True


def test_record_at_its_limits_is_accepted() -> None:
    replace(
        MEMBER,
        name="x" * NODE_NAME_CHARS_MAX,
        peer=Address("h" * ADDRESS_CHARS_MAX),
        generation=Generation((1 << 32) - 1),
        version=(1 << 48) - 1,
        zone="z" * ZONE_CHARS_MAX,
        tags=(("k" * TAG_KEY_CHARS_MAX, "v" * TAG_VALUE_CHARS_MAX),) * TAGS_MAX,
        health_problems=("t" * HEALTH_PROBLEM_CHARS_MAX,) * HEALTH_PROBLEMS_MAX,
    ).check()
