"""Adapters that run a ``Replica`` under an external test harness, currently Jepsen's Maelstrom."""
