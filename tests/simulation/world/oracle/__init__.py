"""The simulator's own record of what is durable, which the invariant checkers use as ground truth.

``disk_oracle`` follows every commit. It keeps a ``disk_view`` of each disk, a ``gc_log`` of removed rows, and
the nodes of a ``foreign_cluster``. ``clock_difference`` lists the writes by which two node clocks differ.

The *issuer* of a dot is the node that accepted the write from a client. A *logical row* is a stored row
merged with the tombstones of its key that any node has collected, so that GC does not look like a loss.
"""
