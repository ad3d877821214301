"""The cases that once failed, and whose bugs no smaller test reproduces. ``test_seeds.py`` runs them."""

from kvgossip.sim.case import Case

REGRESSION_CASES = (
    # Nodes that joined together considered each other complete: an empty node remembered a peer as complete
    # from a time when there was no data.
    Case(206),
    Case(208),
    # The checkers did not allow for a restored directory, or for a value that expired before its commit.
    Case(53, zones=0),
    Case(57, zones=0),
    # One seed node took a new node's cluster identity, while the new node took that of the other seed node.
    Case(610),
    # The checker considered a bootstrap source with only counters and collections empty, and required a key
    # of a node that had only just joined.
    Case(1219),
    # A delete that observed an increment has also observed the writer's earlier ones. They were included in
    # the node's total, but not yet in its node clock.
    Case(1767),
    # Nodes that were partitioned during bootstrap accepted the cluster's sessions. They had agreed on their
    # own GC horizon, whose higher number was mistaken for the cluster's.
    Case(1024, windows=(21,), clients=(4,)),
    # A session went on at a cluster that was founded on wiped disks, although GC horizons of two clusters are
    # incomparable. The two wiped nodes also took each other's writes for a complete copy, although their seed
    # node was silent.
    Case(634, windows=(10, 21, 23, 24)),
    # The checkers did not allow for a tombstone that is recreated after GC. A second cluster had kept the
    # value, and brought it along when the two were merged.
    Case(634),
    # A watcher had not polled since the last steady-state write, but counted as caught up.
    Case(266),
    # All nodes were bootstrapping with writes of their own, and one took itself for complete after comparing
    # with just one other.
    Case(588, windows=()),
    # The checker considered a bootstrap source that had joined one of two clusters foreign, although it was a
    # member with a complete copy.
    Case(1213),
    # A returning node adopted its peer's clock although the removal of its deleted values was not committed,
    # and then replicated them as live ones.
    Case(1733),
    # A returning node caught up before its peer had checked all its entries. A large entry changed during its
    # transfer, so a deleted sibling in it was never checked.
    Case(1734),
    # A zone of new nodes never bootstrapped from a node with an older GC horizon. That node declined their
    # exchanges because of the horizon, and opened none because they were new.
    Case(3370),
    # Both seed nodes were wiped and founded a new cluster during the workload, but the operator reacted only
    # to later warnings.
    Case(5358, has_history=True),
    # The operator joined only the wiped node, which the partial heal then cut off, and not the new node that
    # had followed it into its cluster.
    Case(8032),
    # The checker required the node clock to cover a repeated delete, although that clock was being rebuilt.
    Case(1114),
    # The checker counted a member that had been down into the groups, as soon as it was suspect again.
    Case(1179),
    # The history of a counter that was collected last was not trimmed to its limit.
    Case(3100, has_history=True),
)
