"""Garbage collection: advances the GC horizon (``model/gc``), and removes the rows that it allows.

Data leaves the disk by two kinds of scan. Both find their rows in the store's *GC index*, which sorts rows by
GC deadline, so neither reads all data.

* A periodic *sweep* replaces expired values by tombstones, after a *grace period* (at least
  ``expired_kept_ms``) that allows for clock skew. Each node sweeps on its own, even during a partition.
* A *GC pass* removes the tombstones, and the expired counters, sets and maps, that the horizon allows.

A new horizon comes from a *round* of agreement (``gc/agreement.py``), which needs all members that
have not left. A member that is down thus blocks tombstone GC until it returns, is replaced, or is forgotten:
by ``kvgossip forget``, or automatically after ``forget_after_ms`` (sooner if it is ephemeral). So does a
member that cannot write to its disk. If failures overlap, a majority collects old garbage without the members
that are down (``partial_rounds``). An ephemeral member that fails holds tombstones for an hour, even once it
is forgotten.

A horizon becomes *effective* on a node once its committed node clock covers the horizon's writes, and then
triggers a pass. The members that agreed to it already have those writes. A node that joined later or was
restored from a backup must catch up first, and is *behind* until then. It may hold *stale rows*: values that
all other nodes have deleted and collected.

In reading order: ``horizon_state`` tracks this node's horizons, and ``coordinator`` starts and joins rounds.
``tombstone_collector`` schedules the passes and ``expiry_sweeper`` the sweeps, and ``scanner`` carries out
both. ``counter_resets`` remembers the deleted totals of collected counters.
"""
