"""The words between a replica and its world: its identity, its effects, its results and its status."""
