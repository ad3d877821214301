"""Runs with history switched on (``kvgossip sim check --history``): their client, checkers and mutants."""
