"""Rumor mongering, which spreads new writes within a zone. Anti-entropy repairs whatever it misses.

By default, every node does this::

    when new writes are durable here, from a client or from a peer:
        send them to up to 4 peers, and split the nodes that are still to be reached among those
        keep their ID in a list

    when all other nodes have acknowledged the writes of my own clients:
        tell them to drop that ID          # in a healthy cluster of up to 5 nodes, nobody forwards anything

    every 100 ms, for each ID in the list:
        send the ID to the next 2 nodes in a fixed order, and to random peers that may lack it
        send the writes to any peer that asks for them
        drop the ID once 2 peers already had it, and those next 2 nodes have it

    when a peer sends an ID:
        say that I have it, or ask for its writes

It follows Demers, Greene, Hauser, Irish, Larson, Shenker, Sturgis, Swinehart, Terry, "Epidemic Algorithms for
Replicated Database Maintenance" (1987), section 1.4. A *rumor* starts at its *origin* (or *writer*): the node
that accepted a write from a client or from another zone. It is *hot* while a node spreads it. In each
*round*, the node contacts up to ``fanout`` peers, and a peer to which the rumor is new makes it hot in turn.
A contact with a peer that already had it is *useless*, and a node stops after ``rumor_k`` of those.

We depart from the paper in five ways:

* **A rumor is a batch** of writes with one ID, by which a duplicate is dropped before it is decoded.
* **The first round is a random tree.** The members lie on a *ring*, and each push names the *arc* in which
  its receiver chooses its own peers. It starts as soon as the batch is durable, and not on a timer.
* **Later rounds carry only IDs.** A node *announces* a batch, and the peer's *feedback* says that it had it,
  or *requests* it. The values thus reach each node once. A batch that is delayed, or for which a link has no
  room, is announced even in its first round, which is called an *offer*.
* **No node is left to chance.** A rumor also lasts until the node's two *successors* on the ring have it.
* **The writer reaches a small cluster by itself:** up to ``fanout`` peers, so five nodes by default. Once all
  have acknowledged a batch, its *confirmation* ends their rumors. They pass the batch on only if that fails
  to arrive.

For example, A pushes a batch to B, but dies before it pushes to C. No confirmation comes, so a round later, B
announces the ID to C, which requests the batch and then announces it to its own successors.

A *single-key rumor* is one version of one key, which every round sends again, as in the paper. It carries
large entries, which peers fetch once, and keys that are rewritten faster than a peer can take them. With a
fan-out of 1 and in the paper's other variants, it carries all writes, and there is no ring.

Both kinds travel in *pushes*. The acknowledgment of a push has one byte per item (``was_new``), which is 1 if
the peer lacked it. A *position* is the serial number of an entry among its origin's writes. A *probe* is an
empty push or announcement, which tells a loss from a slow link, because a peer responds in order.

A version may be overwritten before it is sent. If write 8 overwrites write 7 and only 8 is pushed, the peer's
node clock would have a gap at 7 until the next anti-entropy exchange. The push therefore lists the dot of 7
as *superseded*, and the peer marks both as applied. A version's *lineage* holds these dots and its own
(``model/version_lineage.py``).

In reading order: ``batch_rumors`` runs the rounds of a ``batch``, among the ``batch_peers`` on the ``ring``.
``batch_link`` sends to one peer, and ``batch_inbox`` is the receiving side. ``batch_origin`` forms batches in
a ``write_buffer``, as far as ``backpressure`` allows. ``rumor_mongering`` spreads single-key rumors,
``hot_rumors`` schedules them and has the paper's variants, and ``rumor_sender`` delivers them. ``pushes`` has
what all senders share. ``disseminator`` is the entry point. It passes the ``zone_writes`` through a
``write_queue`` into batches, and to ``zones`` for other zones. ``forwarder`` passes on what peers have sent.
"""
