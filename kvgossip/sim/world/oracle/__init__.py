"""The simulator's own record of what is durable, which the invariant checkers use as ground truth.

``disk_oracle`` follows every commit. It keeps a ``disk_view`` of each disk, a ``gc_log`` of removed rows, and
the nodes of a ``foreign_cluster``. ``clock_difference`` lists the writes by which two node clocks differ.
"""
