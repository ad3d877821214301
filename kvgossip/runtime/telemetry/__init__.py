"""Observability: structured logs, metrics, resource usage, traces and the event loop watchdog.

The replica is sans-I/O, so it cannot log. ``replica_reporter`` passes its notifications to ``log`` and
``metrics``. ``watchdog`` and ``resource_usage`` observe the process, and ``nx_conflicts`` counts the
``SET NX`` writes that have lost. ``counters`` declares the names and help texts of the counters.
"""
