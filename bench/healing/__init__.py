"""``python -m bench heal``: kvgossip and other stores, put through the same iptables partitions.

Each store has three nodes. A partition separates the third, the *minority*, from the other two, the
*majority*, while the benchmark reaches all three. A *trial* is one partition and its heal. A *series* is all
trials of one store with one number of changed keys. A *method* is what makes a partition of kvgossip:
iptables, fault rules or the simulator.
"""
