"""What all commands share: exit codes, tables, JSON, escaping, and the names of environment variables."""

PREFIX = "KVGOSSIP_"
CHANGED_VARIABLE = "KVGOSSIP_CHANGED"
"""Set by ``kvgossip watch`` for its child process, which may itself run ``kvgossip``."""
