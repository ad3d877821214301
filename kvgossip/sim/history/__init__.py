"""The workload, checkers and mutants for version history (``kvgossip sim check --history``)."""
