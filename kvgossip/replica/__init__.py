"""The sans-I/O core of a node: a full replica of the data, without sockets, threads or a clock.

The *replica* keeps CRDTs (``model/``) in a store (``store/``), and replicates them with the messages of
``wire/``. An *input* is one method call that carries the current time: a client request, a frame from a peer,
a timer or a commit result. The outputs are *effects*, values that ask for I/O. A *driver* performs them:
``runtime/`` in production, and a simulator in tests and benchmarks.

The replica consists of *components*, state machines such as the disseminator or the tombstone collector.
Nothing runs in the background, so each component has *hooks* (``component.py``), which the replica calls when
its timer is due, a commit has ended, or an input may have created work for it.

One invariant simplifies everything else: nothing leaves the node before it is durable. Changes are *staged*
in memory and committed in batches. Outgoing messages are built from committed rows and clocks, and a response
that depends on staged rows waits for their commit.

A *long transaction*, such as a slow Lua script, spans several inputs and holds the *write lock* meanwhile.
The node then serves reads and membership probes, but nothing else changes a row, and no commit begins.

Each folder is one subject, and docs/ARCHITECTURE.md lists them in the order of their imports. The modules
beside this one connect them:

* ``replica`` and ``queries`` are the facade, and ``components`` creates the parts.
* ``write_dispatch`` and ``commit_handler`` take a client's write or transaction up to its response.
* ``inbound`` and ``outbound`` route the messages of peers, and ``peer_events`` the changes of membership.
* ``graceful_leave`` hands a stopping node's writes over to the peers that remain.
* ``replacement_log`` has the names that Redis clients have recently replaced.
"""
