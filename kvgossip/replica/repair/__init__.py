"""Anti-entropy: two nodes compare their Merkle trees and repair every difference, whatever gossip has lost.

One such repair is an *exchange*, also called a *session*. The *initiator* drives it with requests, and the
*responder* serves each of them from its committed rows::

    request        response         purpose
    ExchangeOpen   ExchangeOpened   compare the roots; if they are equal, there is nothing to repair
    DeltaOpen      DeltaOpened      if very many rows differ, first send what each node clock lacks
    Compare        Compared         find recent changes in the journals, and descend where the trees differ
    Fetch          Fetched          pull the entries that the initiator lacks
    Give           Given            push the entries that the responder lacks
    ClockShare     ClockShared      swap node clocks, once every difference is repaired

Each request can be repeated safely, has exactly one response, and is retransmitted if none arrives. The
responder is therefore almost stateless, a lost message costs only that message, and a session survives a
reconnect. A large entry travels as an offer (``chunks/fetcher.py``).

The nodes take turns describing the hash ranges that still differ (``store`` defines the tree). A large range
is described by the fingerprints of its 16 children (the root has 256), and a small one by a *listing* with
the key hash, digest and timestamp of each row. Suppose that key K is newer on the initiator, and that only
the responder has key L:

1. The roots differ, so ``ExchangeOpened`` has the fingerprints of the root's 256 children. Two differ.
2. The initiator describes those two ranges in a ``Compare``, and the responder their differing children.
3. One side finds the ranges small enough to list. If that is the responder, the initiator pushes K and
   fetches L. If it is the initiator, the response carries L and asks for K.
4. Each node now has all writes that the other had when the session opened, and *adopts* the other's node
   clock of that moment by merging it into its own. A rejected or withheld entry prevents that.

If the timestamps do not show which version wins, the initiator merges the responder's and pushes the result
back only if it differs, so that an entry normally crosses the wire once. A range that is empty on one side is
streamed without descending. An exchange with a node that is *behind*, because it lacks writes of another
node's GC horizon, also checks for deleted values.

To follow one repair, read ``initiator`` (the phases), ``repair_phase`` (the order of the work),
``hash_ranges`` (the descriptions), ``merkle_diff`` (from responses to work), ``repair_queue`` (from work to
requests), ``response_builder`` (the responses) and ``clock_swap``. Two shortcuts precede the descent, which
then only confirms their result: ``journal_diff`` finds recent changes in memory, and ``delta_transfer`` and
``delta_scan`` serve a node that is far behind. Around these, ``scheduler`` decides when to run an exchange
and with whom, ``responder`` admits sessions, ``in_flight`` detects loss, ``request_window`` controls
congestion, ``full_disk_filter`` withholds values from a full disk, and ``repair_log`` reports repairs.
``anti_entropy`` is the entry point, and decides whether an exchange may run. ``exchange_merges`` stores what
it delivers, and ``zones`` routes it between zones.

Three modules ask what peers have, without repairing it. ``clock_polls`` asks for their node clocks, by which
``freshness`` tracks how stale this node may be. ``convergence_check`` compares all members for an operator,
using ``root_check``.

Sources: Demers et al. 1987, section 1.3 (anti-entropy); Merkle 1987 (hash trees).
"""
