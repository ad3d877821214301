"""``kvgossip sim``: commands for deterministic simulation, mutation testing and protocol experiments.

A *seed* determines an entire run: nodes, clients, faults and the final heal. A *mutant* is a deliberate bug
that a checker must detect (``sim/mutants/``).

Start with ``sim``, which defines the command, and ``jobs``, which has the flags and runners that its actions
share. ``experiments``, ``scenarios`` and the modules named after the other simulations add further actions.
"""
