"""The values that a replica exchanges with its driver.

``effects`` has the time that goes in and the I/O requests that come out, and ``results`` the results of
client operations. ``identity`` says who the node is, and ``status`` has snapshots of the node and its
members. ``outbox`` queues the messages for peers, until the replica turns them into effects.
"""
