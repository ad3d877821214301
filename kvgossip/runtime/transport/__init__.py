"""The peer transport: one authenticated, optionally encrypted WebSocket link per pair of nodes.

A *frame* is one encoded message, which the transport does not parse. It is delivered at most once. Its *lane*
is its priority class: control frames overtake new writes, which overtake bulk repair.

A *link* is a connection that has passed the handshake, and a *dial* is an outbound attempt to open one.
Either node may dial, because a firewall may allow only one direction. A link opens on the first send, and
stays open while in use. A peer is *needed* for a while after each send, and is redialed only during that
time.

Peers are identified by the address that they advertise, and processes by a random *instance ID*. Any other
address that was dialed to reach a peer becomes an *alias* for it: if the seed ``10.0.0.5:7701`` turns out to
advertise ``n1:7701``, frames for both addresses use one link. In an *address conflict*, two nodes advertise
the same address. A node behind NAT avoids that with a *NAT name* (``model/nat_name.py``), which never becomes
an alias.

In reading order: ``transport`` sends frames by address, using the table in ``peer_state`` and a
``send_queue`` per peer. ``dial_scheduler`` decides when to dial, ``handshake_pacer`` makes far peers take
turns, and ``connector`` handles each connection that opens, fails or closes. ``link_opener`` runs the
``handshake`` over a ``websocket``, and ``link`` serves the open connection, which ``wan`` adapts to a slow
network path. ``frame_scheduler`` keeps the links from starving clients. ``address_recheck`` notices when an
alias, or an address that led to this node, has come to lead elsewhere. ``side_dials`` replaces a link on
which TCP has backed off during a short partition.
"""
