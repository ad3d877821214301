"""A corrupt member record on disk is logged, and gossip restores it."""

from kvgossip.store.interface import CommitBatch
from tests.replica.manual_replica import run, start_cluster


def test_corrupt_member_record_is_logged_and_relearned() -> None:
    n1, n2 = start_cluster(2, 100, start=1)
    [(name, _)] = n1.store.scan_meta("member/")
    batch = CommitBatch(meta={name: b"garbage"})
    n1.store.prepare(batch)
    n1.store.write(batch)
    restarted = n1.crash_and_restart(start=2)
    assert [
        event.fields["record"] for event in restarted.events if event.name == "member-record-garbled"
    ] == [name]
    assert len(restarted.replica.members(restarted.now)) == 1
    run([restarted, n2], 3_000)
    assert len(restarted.replica.members(restarted.now)) == 2
