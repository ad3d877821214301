"""Keeps the traffic between two zones independent of their sizes.

The three best-ranked live members of a zone are its *border*. The others announce that they are *inner*, and
a zone that has any is *large*. Two members *watch* each other if they share a zone, or if neither is inner.
Only such members have a link, probe each other and gossip about membership, so two zones share at most nine
links. Consul's WAN pool, which only a data center's few servers join, follows the same idea.

What an inner node needs from other zones goes through the border:

    its writes           it hands them to a border node, which sends them like its own (``gossip/zones``)
    a request            it is forwarded inside a ``Via`` message, which also crosses a hub (``routes``)
    who is up            a zone judges its own members, who are all down while its border is (``roles``)
    clocks, liveness     acks carry one summary for each zone (``summaries``)
    tombstone GC         one border node answers for its zone (``gc/delegate.py``)

No node is inner in a cluster with a single zone, or with a member whose release has no borders.
"""
