"""``kvgossip watch`` and ``kvgossip run``: stream key changes to stdout, files or a child process."""
