"""Cluster membership and failure detection: SWIM with Lifeguard and phi accrual.

A *member* is a node of the cluster. Every node keeps a *member table* with one row per member, in two parts
(``model/member.py``). The *record* is the metadata that the member publishes about itself, and its latest
*version* wins. The *claim* is the member's state, which any node may assert. One claim *outranks* another by
*generation*, which increases at every start of the member, then by *incarnation*, which only the member
raises, and then by state::

    alive < suspect < down < left < forgotten

A member is *present* if it is alive or suspect, and otherwise *absent*. A row loaded from disk may be long
out of date, so a present member is *live* only once a frame or gossip has *confirmed* it. A *forgotten*
member was removed from the cluster, and its row remains for a while as a tombstone.

In each interval, a node *probes* one member: it pings it directly, and then through other members, its
*helpers*. If A's probe of B fails, A starts a *suspicion* and gossips "B is suspect in incarnation 3". A is
then an *accuser*, and further accusers shorten the suspicion's timeout. B *refutes* it with "B is alive in
incarnation 4", which outranks the suspicion on every node. If B neither does so in time nor sends any frame,
it is declared down.

In reading order: ``membership`` connects the parts, ``member_table`` merges records and claims, and
``member_rows`` stores them. ``failure_detector`` and ``indirect_probe`` run the probes, with the adaptive
timeouts of ``suspicion`` and ``phi_accrual``. ``dissemination`` gossips the changes, and ``state_sync``
repairs what gossip has lost. ``address_book`` is the handshake that precedes all of this. ``membership``
persists the table and reacts to its changes.

In this code, a variable named ``peer`` is the row of another member, whereas ``Member.peer`` is an address.

Sources: Das, Gupta, Motivala 2002 (SWIM); Dadgar, Phillips, Currey 2017 ("Lifeguard: Local Health Awareness
for More Accurate Failure Detection"); Hayashibara et al. 2004 (phi accrual).
"""
