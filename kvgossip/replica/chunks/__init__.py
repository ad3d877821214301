"""Transfers large entries, for gossip and for repair.

Entries travel between nodes in two forms. A small entry is sent *inline*, as its key and encoded state. For a
larger one, the sender makes an *offer*, which gives only its key, digest, size and dots. A receiver that
lacks that version fetches it in *chunks* of ``CHUNK_BYTES``, and merges it once it is complete.

``server`` is the sending side. On the receiving side, ``fetcher`` decides what to fetch from whom, and a
``source`` requests the chunks from one peer.
"""
