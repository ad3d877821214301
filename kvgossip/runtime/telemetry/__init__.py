"""Observability: structured logs, metrics, resource usage, traces and the event loop watchdog."""
