"""The sans-I/O core of a node: a full replica of the data, without sockets, threads or a clock.

The *replica* connects the CRDTs (``model/``), the storage engine (``store/``) and the gossip, anti-entropy
and SWIM state machines (``protocol/``). An *input* is one method call that carries the current time: a client
request, a frame from a peer, a timer or a commit result. The outputs are *effects*, values that ask for I/O.
A *driver* performs them: ``runtime/`` in production, and a simulator in tests and benchmarks.

The replica consists of *components*, state machines such as the disseminator or the tombstone collector.
Nothing runs in the background, so each component registers *hooks*, the methods that the replica calls when
its timer is due, a commit has ended, or an input may have created work for it.

One invariant simplifies everything else: nothing leaves the node before it is durable. Changes are *staged*
in memory and committed in batches (``write_path/``). Outgoing messages are built from committed rows and
clocks, and a response that depends on staged rows waits for their commit.

A *long transaction*, such as a slow Lua script, spans several inputs and holds the *write lock* meanwhile.
The node then serves reads and membership probes, but nothing else changes a row, and no commit begins.

In reading order:

* ``replica``, ``replica_queries``, ``interface/``: the facade, and its inputs and outputs.
* ``components``, ``component_hooks``, ``component_registry``: wiring and scheduling.
* ``write_dispatch``, ``write_path/``, ``commit_handler``: a client write or transaction, up to its response.
* ``read_path/``, ``watches/``, ``history/``: reads, change feeds and earlier versions.
* ``inbound``, ``outbound``, ``replication/``: peer messages, gossip and anti-entropy.
* ``membership/``, ``peer_events``, ``lifecycle/``, ``snapshots/``: joining, bootstrapping and leaving.
* ``gc/``, ``clocks/``: tombstone garbage collection, expiry and clock correction.
* ``scrubber``, ``health``, ``lag/``, ``traffic_stats``: self-monitoring.
* ``replacement_log``: the names that Redis clients have recently replaced.
"""
