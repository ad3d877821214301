"""A grant from another cluster works only once no revocation of it can be on its way."""

from kvgossip.model.ids import ReplicaId
from kvgossip.security.auth.ledger import AccountChange, Accounts, Ledger, Trust
from kvgossip.security.auth.modes import Quarantine
from tests.security.accounts import token

OWN, OTHER = b"own", b"other"
FIRST, SECOND = ReplicaId(1), ReplicaId(2)
APP = AccountChange("app", 1, {token("app"): 1, "read app/": 1}, cluster=OWN)
GRANT = AccountChange("foreign", 1, {token("foreign"): 1}, cluster=OTHER)


def receive(*changes: AccountChange) -> Quarantine:
    ledger = Ledger()
    ledger.merge(changes)
    quarantine = Quarantine(ledger)
    quarantine.screen(dict(enumerate(changes)), OWN)
    quarantine.release_redundant()
    return quarantine


def accepted(quarantine: Quarantine) -> Accounts:
    return quarantine._ledger.resolve({}, Trust.LEDGER, quarantine.changes.values())


def test_a_foreign_change_revokes_at_once_and_grants_later() -> None:
    lines = {token("new"): 1, "read app/": 2, "operate": 1}
    quarantine = receive(APP, AccountChange("app", 1, lines, 1, cluster=OTHER))
    app = accepted(quarantine)["app"]
    assert (len(app.tokens), list(app.permissions)) == (1, [])
    quarantine.handle_answer(FIRST, [1], vouched=[1])
    app = accepted(quarantine)["app"]
    assert (len(app.tokens), list(map(str, app.permissions))) == (2, ["operate"])


def test_a_change_that_grants_nothing_new_does_not_wait() -> None:
    assert not receive(APP, AccountChange(APP.name, 1, APP.lines, cluster=OTHER))
    assert not receive(GRANT, AccountChange(GRANT.name, 2, {}, 1, cluster=OTHER))


def test_without_a_voucher_every_member_must_answer_about_that_change() -> None:
    quarantine = receive(GRANT)
    assert quarantine.awaits_answer([FIRST, SECOND])
    quarantine.handle_answer(FIRST, [0], vouched=[])
    quarantine.handle_answer(SECOND, [], vouched=[])
    quarantine.handle_members([FIRST, SECOND])
    assert not accepted(quarantine)
    assert not quarantine.awaits_answer([FIRST, SECOND])
    quarantine.handle_members([FIRST])
    assert list(accepted(quarantine)) == ["foreign"]
