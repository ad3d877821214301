"""The journal returns a child's earlier sums and its changes since one of them, in bounded memory."""

from kvgossip.store.merkle_journal import JOURNAL_DEPTH, SUM_MASK, MerkleJournal


def test_changes_are_summed_by_hash_back_to_the_latest_common_sum():
    journal, total = MerkleJournal(), 1 << 100
    for key_hash, added in [(1, 5), (2, 7), (3, 9), (2, -20), (3, -9)]:
        journal.record(0, key_hash, total)
        total += added
    assert journal.sums(0, total, 3) == [-8 & SUM_MASK, 1, 21, 12]
    assert journal.changes_since(0, total, {0, 5}) == (5, {2: -13 & SUM_MASK}, 4)
    assert journal.changes_since(0, total, {total & SUM_MASK}) == (total & SUM_MASK, {}, 0)
    assert journal.changes_since(0, total, {6}) is None
    assert journal.sums(1, 3, 10) == [3]


def test_only_the_latest_changes_are_kept():
    journal = MerkleJournal()
    for total in range(10 * JOURNAL_DEPTH):
        journal.record(0, 1, total)
        journal.check_invariants()
    now = 10 * JOURNAL_DEPTH
    assert journal.changes_since(0, now, {now - JOURNAL_DEPTH}).added == {1: JOURNAL_DEPTH}
    assert journal.changes_since(0, now, {now - JOURNAL_DEPTH - 1}) is None
