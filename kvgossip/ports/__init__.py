"""Opens the ports on which a node serves clients, for ``kvgossip serve`` and for an embedded node."""
