"""Merkle tree anti-entropy: two nodes compare their data and repair every difference.

Sources: Demers et al. 1987, section 1.3 (anti-entropy); Merkle 1987 (hash trees). One session between two
nodes is called an exchange. In reading order:

* ``scheduler``, ``exchange_queue``: decide when to run an exchange, and with which peer.
* ``initiator``: the side that drives an exchange. Its docstring describes the protocol.
* ``responder``, ``session_table``, ``response_builder``: the other side, which is almost stateless.
* ``hash_ranges``, ``local_ranges``: encode and compare ranges of the tree.
* ``merkle_diff``, ``repair_queue``, ``push_queue``: turn responses into repair work, and that into requests.
* ``fetch_follow_up``, ``hash_collisions``: further work after a partial response or a key hash collision.
* ``in_flight``, ``pending_request``, ``session_timeout``: loss detection, and giving up.
* ``request_window``, ``window_size``: congestion control.
* ``clock_swap``: merges the version vectors after a complete repair.
* ``stale_rows``: drops rows that the peer knows to be deleted.
* ``full_disk_filter``: withholds values from a peer whose disk is full.
* ``peer_clocks``: the peers' node clocks, as learned from exchanges.
* ``root_check``: compares the Merkle roots of all members on demand.

The tree is in ``store/merkle_tree.py``. ``node/replication/anti_entropy.py`` connects exchanges to the
replica, which merges the received entries.
"""
