"""Checks that a new node copies the cluster's data before it serves clients.

``checker.py`` has the two rules. ``baselines.py`` and ``required_keys.py`` track the keys that each demands.
"""
