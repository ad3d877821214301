"""``kvgossip demo``: partition and heal a local cluster, then verify it. See ``scenario.py``."""
