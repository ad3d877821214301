"""``python -m bench lag``: check in the simulator that replication lag and traffic have not grown.

A *combination* is a cluster, a link, a disk and a load, and is named after them: ``3 lan 400ms import``.
A *table* has the median and the highest value of each figure of each combination, over several seeds.
All times are simulated. They contain no CPU time, and so do not depend on the host.
"""
