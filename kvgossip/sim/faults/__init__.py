"""Fault injection for simulated runs.

``plan`` draws the schedule from the seed, and concentrates it in ``bursts``. ``network``, ``nodes`` and
``operator_faults`` inject the faults, the last with the help of ``operator`` and ``bridge``.
``partial_heal`` is the first phase of the recovery.
"""
