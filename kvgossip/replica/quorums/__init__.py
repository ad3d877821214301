"""Reads and writes with ``copies``, which wait for other members.

A *write acknowledgment* is a member's confirmation that it has a given write on disk. It does not carry the
write, which travels by ordinary replication.

In reading order: ``write_acks`` lets a client wait until enough replicas have its write, with one query for
each commit, which the peers' ``ack_responder`` serves. ``write_order`` makes the later of two majority writes
win. ``read_quorum`` lets a read wait for other nodes' writes, or for the few rows that ``row_polls`` fetches.
``snapshot_canceler`` ends a snapshot transfer that blocks such a request.
"""
