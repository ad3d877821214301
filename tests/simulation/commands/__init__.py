"""The actions of ``python -m tests.simulation``.

Start with ``check``, and with ``jobs``, which has the flags and runners that the actions share. They import
a simulation only when they run it.
"""
