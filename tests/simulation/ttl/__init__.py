"""A bounded model checker for the TTLs of keys, counters, sets and maps.

A *scenario* fixes a data type, a starting state, the clock skew of each node (a, b and so on), and whether
the nodes are partitioned. A *history* is a sequence of steps in it, such as
``a: SET EX short; b: INCR; wait; a: sync``. A *wait* outlasts a short TTL, and a *sweep* replaces expired
values with tombstones. A history fails if the state to which it converges breaks one of four *rules*.

Each client request is recorded as an *event*, which has *observed* the events that had reached its node. An
event's ID is a power of two, so a set of events is a bit mask. A PUT or an increment also uses its ID as its
value, so a read shows exactly which writes are visible: a counter that reads 5 contains the writes 1 and 4.

In reading order: ``commands`` defines the requests and events, ``node`` wraps the production code,
``cluster`` runs a history on it, ``rules`` judges the events, and ``search`` enumerates the histories.
"""
