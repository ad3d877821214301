"""The ledger keeps a credential only if it provably is the latest, and revokes single ones by their IDs."""

from itertools import permutations

import msgspec
import pytest

from kvgossip.security.auth.ledger import AccountChange, Edit, EditError, Ledger, NotFoundError
from kvgossip.security.auth.password_hash import credential_id, token_hash
from tests.security.accounts import token

DROP_OLD = Edit("app", drops_old="token")


def old(node: str, serial: int, *secrets: str) -> AccountChange:
    """Return a change of release 0.6.0 that grants tokens, or else a permission."""
    return AccountChange("app", 1, dict.fromkeys([*map(token, secrets)] or ["observe"], 1), serial, "", node)


def ledger_of(*changes: AccountChange) -> Ledger:
    ledger = Ledger()
    ledger.merge(changes)
    return ledger


def apply(ledger: Ledger, edit: Edit, node: str = "a") -> AccountChange:
    change = msgspec.structs.replace(ledger.plan(edit, {}), node=node)
    ledger.merge([msgspec.json.decode(msgspec.json.encode(change), type=AccountChange)])
    return change


def id_of(secret: str) -> str:
    return credential_id(token_hash(secret))


def adding(secret: str) -> Edit:
    return Edit("app", [token(secret)], keeps_old=True)


@pytest.mark.parametrize(
    "changes",
    [
        [old("a", 0, "first", "last")],
        [old("a", 0, "first", "last"), old("b", 0, "first", "last")],
        [old("a", 0, "first"), old("b", 0, "first"), old("c", 1, "last")],
        [old("a", 0, "first"), old("b", 1, "second"), old("c", 2, "last")],
        [old("a", 0, "first"), old("a", 1), old("b", 1), old("c", 2, "last")],
        [old("a", 1, "first"), old("b", 1), old("a", 2, "last")],
        [old("a", 1, "first"), old("b", 1), old("a", 2), old("c", 3, "last")],
    ],
)
def test_causal_order_is_inferred_from_the_rows_of_0_6_0(changes: list[AccountChange]) -> None:
    for order in permutations(changes):
        ledger = ledger_of(*order, *order)
        apply(ledger, DROP_OLD)
        assert ledger.accounts["app"].tokens == (token_hash("last"),)


@pytest.mark.parametrize(
    "changes",
    [
        [old("a", 0, "x"), old("b", 0, "y")],
        [old("a", 0, "x", "y"), old("b", 0, "y", "x")],
        [old("a", 0, "x"), old("b", 0, "z"), old("b", 1, "y")],
        [old("a", 1, "x"), old("b", 1, "y")],
        [old("a", 1, "x"), old("b", 1), old("b", 2, "y")],
        [old("a", 1, "x"), old("a", 1), old("a", 2, "y")],  # the node was restored
        [old("a", 1, "x"), old("c", 1), old("b", 2, "y")],
    ],
)
def test_rows_of_0_6_0_that_may_be_concurrent_are_not_ordered(changes: list[AccountChange]) -> None:
    for order in permutations(changes):
        with pytest.raises(EditError, match=f"(?=.*{id_of('x')})(?=.*{id_of('y')}).*account revoke app ID"):
            ledger_of(*order).plan(DROP_OLD, {})


def test_a_credential_that_has_seen_both_sides_of_a_partition_is_the_latest() -> None:
    here, there = ledger_of(old("a", 0, "first")), ledger_of(old("a", 0, "first"))
    apply(here, adding("here"))
    apply(there, Edit("app", ["observe"]), "b")
    here.merge([apply(there, adding("there"), "b")])  # this overtakes the permission
    with pytest.raises(EditError, match="concurrently"):
        here.plan(DROP_OLD, {})
    apply(here, adding("last"), "c")
    apply(here, DROP_OLD)
    assert here.credentials("app") == [(id_of("last"), "token", None, "c")]


def test_revoking_by_id_can_be_repeated_even_after_a_removal() -> None:
    ledger, edit = ledger_of(old("a", 0, "x", "y")), Edit("app", revoked_ids=[id_of("y")])
    assert apply(ledger, edit).lines == {token("y"): 2}
    for is_removed in (False, True):
        if is_removed:
            apply(ledger, Edit("app", removes=True))
        assert ledger.plan(edit, {}) is ledger.plan(Edit("app", waits=True), {}) is None
        with pytest.raises(NotFoundError):
            ledger.plan(Edit("app", revoked_ids=[id_of("z")]), {})


@pytest.mark.parametrize("name", ["admin", "app"])
def test_the_last_credential_of_the_last_administrator_stays_under_any_name(name: str) -> None:
    admin = AccountChange("admin", 1, dict.fromkeys([token("x"), token("y"), "write", "operate"], 1))
    ledger = ledger_of(admin, old("a", 0, "x", "y"))
    apply(ledger, Edit(name, revoked_ids=[id_of("x")]))
    with pytest.raises(EditError, match="only account"):
        ledger.plan(Edit(name, revoked_ids=[id_of("y")]), {})
