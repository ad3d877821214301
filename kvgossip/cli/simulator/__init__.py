"""The command ``kvgossip sim``."""
