"""The workload, checkers and mutants for version history (``simulation check --history``).

``model/history`` defines records, policies, repeats and purges. A checker's ``_history`` is something else,
the log of client operations (``world/history.py``).

``client`` sends the requests and installs the checkers: ``completeness`` (no version is missing),
``conflicts`` (lost writes are reported exactly) and ``cleanup`` (old and purged versions are eventually
removed). They learn which write replaced which from ``lineage``, and read disks through ``stored_records``.
"""
