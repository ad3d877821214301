"""Fault injection for simulated runs.

A *window* is one fault with its time span. ``plan`` draws the windows from the seed, and concentrates them in
``bursts``. When a window opens, it calls the fault's *injector* with a random generator and the duration, and
when it closes, the undo action that the injector returned. ``is_stopped`` returns True once all faults have
been healed, after which delayed steps must do nothing.

The injectors are in ``network``, ``nodes`` and ``operator_faults``, which acts through ``operator``.
``partial_heal`` is the first phase of the recovery: a connected *core* of nodes must converge while the
others are kept away.

Operator histories use no windows. ``operator_plan`` draws a sequence of steps, which act on a ``deployment``.
"""
