"""Neither side of a merge trusts rows that may lack a revocation."""

from pathlib import Path

from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import AccountMode, SuspensionCause
from kvgossip.security.auth.accounts_file import parse_accounts
from kvgossip.security.auth.ledger import Ledger
from kvgossip.security.auth.modes import CAUSE_DIGESTS, AccountModes, CopyState, Peer
from tests.security.accounts import token

MERGING = Peer(ReplicaId(1), AccountMode.SUSPENDED, CAUSE_DIGESTS[SuspensionCause.MERGE], True, False)


def test_after_a_restart_a_merge_ends_only_if_no_member_can_hide_a_backup() -> None:
    modes = AccountModes(Ledger())
    modes.start(
        AccountMode.SUSPENDED,
        SuspensionCause.MERGE,
        members=set(),
        has_file=False,
        has_rows=True,
        change_count=0,
        is_damaged=False,
    )
    member = MERGING._replace(digest=0)
    assert not modes.poll({}, [member._replace(is_refused=True)])
    assert modes.poll({}, [member])
    assert not modes.poll({}, [member._replace(digest=CAUSE_DIGESTS[SuspensionCause.BACKUP])])


def test_a_row_that_arrives_during_a_merge_does_not_prolong_it() -> None:
    modes = AccountModes(Ledger())
    modes.confirm()
    modes.handle_adoption(set())
    modes.handle_rows(is_damaged=False)
    assert modes.poll({}, [MERGING._replace(digest=0)])


def test_a_node_doubts_its_marked_file_until_its_copy_is_complete() -> None:
    file = parse_accounts(f"account app\n{token('app')}\nreplicate", Path("accounts"))
    modes = AccountModes(Ledger())
    modes.copy = CopyState(is_incomplete=True)
    assert not modes.resolve(file)
    assert not modes.is_settled
    modes.copy = CopyState()
    assert list(modes.resolve(file)) == ["app"]
