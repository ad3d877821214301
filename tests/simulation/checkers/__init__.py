"""Invariant checkers, which observe a simulated run without querying the replicas.

Each class checks one invariant and derives from ``Checker``. It relies on the client history and the disk
oracle, which ``world/`` describes. Class names appear in the output of ``python -m tests.simulation`` and in
the definitions of mutants, so they must stay stable. Numbered guarantees are in docs/reference/limits.md.

``durability``, ``convergence``, ``writes``, ``deletes`` and ``sessions`` cover the main guarantees for
registers, and ``counter_semantics`` covers the other types. ``recovery`` and ``forgetting`` cover membership.
Each remaining module checks one mechanism.

Some checkers, including those in ``expiry/`` and ``history/``, skip cases whose correct outcome they
cannot determine:

* ``AckedWritesSurvive`` and ``Convergence`` skip a write that existed only on a disk that an operator has
  replaced.
* ``Convergence``, ``DurableBeforeSeen`` and ``LiveValuesStay`` accept a tombstone that no client wrote if it
  replaces a value whose delete has already been garbage-collected. A node creates one when it fetches such a
  value from a peer that missed the delete.
* ``Convergence`` does not require separate clusters to merge by themselves. When the workload ends, the
  operator joins two nodes if they are settled or standalone in different clusters, one of which has a wiped
  node, and neither knows the other as a member. From then on, it also joins any node that logs
  ``cluster-differs``.
* ``DurableBeforeSeen`` and ``AckedWritesSurvive`` require only the row, and no entry in the node clock, for a
  deduplicated retry at a node that is rebuilding that clock after it lost rows.
* ``AvailableAlone`` skips a request if its node was down, frozen or had a failing disk while the request was
  in progress.
* ``NoResurrection`` and ``ChangesAddUp`` skip a value that only a forgotten node had. Such a value counts as
  later than a delete whose tombstone has been garbage-collected.
  Neither they nor ``TtlsHold`` excuse a member that was only left out (``GcLog.protects_all_nodes``).
* ``HorizonsCoverDeletes`` skips a write that was missing from any horizon under which its tombstone was
  collected. It judges clients' deletes of keys and elements, but not expiry, the row that hides a deleted set
  or map, or the version history.
* ``ChangesAddUp`` also skips:
  * a run in which a disk lost rows, or that ends with a second cluster present;
  * a key if the last disk that held one of its changes was replaced;
  * a counter whose tombstone was garbage-collected only on disks that have all been replaced since.
* ``TtlsHold`` does not judge the TTLs of single elements. It lets any TTL apply or not apply once a disk
  lacks an operation below the GC horizon (a forgotten, restored or new node), or the last copy of one is
  lost. From then on, it checks only the final state, with the first two exceptions of ``ChangesAddUp``.
  ``simulation datatypes comebacks`` checks the TTLs of forgotten and restored nodes against a single-server
  model.
* ``LeavingHandsOver`` skips:
  * a shutdown that reports unreplicated writes, and whether the reported number is correct;
  * a shutdown during which all of the node's known peers leave too, and a node that knows no peers;
  * data that an operator later destroys on the remaining node.
* ``MonotonicReads`` and ``ReadYourWrites`` treat a session as new when it is accepted by a node that lacks
  writes below the session's GC horizon, and whose own horizon was agreed in another cluster. Nodes whose
  disks were replaced can found such a cluster. A session is valid in one cluster only, and this also applies
  while two clusters are being merged.
* ``ReadsReflectCopies`` does not compare keys with the TTLs of ``expiry/``, or the version history. A read
  may show a value with a TTL whose tombstone has been collected. It also skips:
  * a counted member whose disk was replaced or damaged during the read. Of a node and its clone, which share
    an ID for a while, the read need reflect only one;
  * a majority write if every member in both majorities has since been restored, damaged or cloned, or if
    there is no such member and the two nodes counted different members, after a join, leave, wipe or
    ``forget``. It is judged again once so many members have it that every majority includes one.
* ``ChecksPassTruly`` compares the same rows as ``ReadsReflectCopies``. It does not judge a check that fails,
  whom that names as behind, or which members a check lists. It skips a member whose disk was replaced or
  damaged during the check, or whose ID moved to a clone's address. No simulated disk loses a row unnoticed.
* ``WritesCrossOnce`` counts copies only in steady state, after the last heal. During faults, a push is
  repeated until it is acknowledged, so the checker verifies only who sends it. It allows two copies of a
  write that an anti-entropy round meets on its way.
* ``KeysAdvance`` judges only the keys of ``clients/hot_keys.py``, and only while no fault is active. It
  compares dots and timestamps, not values. A node's own later write of a ``kv`` key counts as progress.
* ``ConflictsAreExact`` demands the exact result only for a write of which all later writes still have their
  records. If a later write found no row of the key, it accepts ``unknown`` for a write that is more than the
  retention period older, or that was made under an earlier policy. It does not demand that a purged value is
  reported as lost.
* ``HistoryIsBounded`` skips a record whose write or policy was lost with its only disk. ``HistoryIsComplete``
  checks the retention of ``mv`` and counter records, and of all records once a policy was switched off, only
  against the time of their write.
* The checkers of ``recovery`` judge each group of connected nodes by itself. ``NodesAreHealthy`` and
  ``SpaceComesBack`` skip a group without a complete copy if a disk is lost or away, and a lone node that may
  still have a cluster. The first also skips a minority, and the second a group with a member that is down.
* ``OnlyMajoritiesForget`` and ``ForgettingWaits`` skip a member if a live one has the same name.
* ``AbsenceIsKnown`` skips a node that an operator has declared complete or told not to wait for its seeds,
  and nodes of another cluster.
* ``WholeBeforeServing`` skips:
  * a node that has not learned that the cluster holds data, which ``AbsenceIsKnown`` judges;
  * keys that a copy lacks after a member was forgotten or a disk was replaced, if the node has lost its
    source or knows none;
  * the versions of keys. It compares only which keys are present, and having the keys of any one data-holding
    node is enough. A node with a damaged or restored disk is expected to supply only what it still has.
"""
