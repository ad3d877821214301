"""``kvgossip watch`` and ``kvgossip run``, which build on ``tools/watch``."""
