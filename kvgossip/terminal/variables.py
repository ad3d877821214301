"""The names of environment variables that commands pass to the processes that they start."""

PREFIX = "KVGOSSIP_"
CHANGED_VARIABLE = "KVGOSSIP_CHANGED"
"""Set by ``kvgossip watch`` for its child process, which may itself run ``kvgossip``."""
