"""Causality tracking: dotted version vectors (Almeida et al., 2014) and hybrid logical clocks.

* ``dot``: the unique identifier of a write.
* ``hlc``: timestamps that order concurrent writes (Kulkarni et al., 2014).
* ``intervals``: the representation of a set of dot counters.
* ``version_vector``: the writes seen for one key.
* ``node_clock``: the writes applied by one node, across all keys.

``node/write_path`` issues dots and timestamps, and ``protocol/anti_entropy`` exchanges node clocks.
"""
