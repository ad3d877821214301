"""Checks that a write spreads through a zone without anti-entropy, whatever single fault disturbs it.

``single_faults`` and ``ring_faults`` have the scenarios, which ``simulation progress`` runs, and
``mutants`` has the bugs that they must catch. The checkers are in ``checkers/dissemination.py``.
"""
