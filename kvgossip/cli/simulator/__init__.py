"""``kvgossip sim``: commands for deterministic simulation, mutation testing and protocol experiments."""
