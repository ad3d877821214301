"""The commands for the history of keys: ``history`` and ``revert``."""
