"""The workload, checkers and mutants for version history (``kvgossip sim check --history``).

``client.py`` sends the requests and installs four checkers:

* ``completeness.py``: no version is missing. It uses ``policy_log.py`` and ``retention.py``.
* ``conflicts.py``: lost writes are reported exactly. It uses ``lineage.py`` and ``conflict_evidence.py``.
* ``limits.py``: old versions are eventually removed.
* ``purges.py``: purged values are hidden and eventually erased.
"""
