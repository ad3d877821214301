"""The values that a sans-I/O replica exchanges with its driver (``runtime/`` or ``sim/``).

* ``effects.py``, ``effect_queue.py``: the time that goes in, and the I/O requests that come out.
* ``results.py``: the results of client operations.
* ``identity.py``: the node's settings, replica ID and generation.
* ``status.py``: snapshots of the node and its members.
"""
