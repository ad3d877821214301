"""``kvgossip mirror``: one-way replication of key prefixes between clusters.

A mirror reads a *source* cluster and writes a *destination*, through one node of each.

* The *record* is what the mirror remembers in its state file.
* A *marker* is what the destination remembers: that it has *accepted* a source for a prefix.
* A *writer* is a node that wrote mirrored values.
* A source node is *behind* if it lacks writes that were already mirrored, as after a failover.
* A node is *cut off* if it has peers, but has not recently synchronized with any.

In reading order: the ``supervisor`` chooses the two nodes. ``source`` checks that
the source is the cluster of the ``source_record``, and ``acceptance`` that it may feed the prefixes. The
``replicator`` then copies the keys that ``watches`` and ``comparison`` report, and ``status`` prints the lag.
"""
