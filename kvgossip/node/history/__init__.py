"""The history of keys on one node: recording writes, enforcing retention, and reading versions."""
