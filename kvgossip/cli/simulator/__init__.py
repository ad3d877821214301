"""``kvgossip sim``: ``sim`` defines the command, and ``results`` runs an experiment and saves its result."""
