"""Commands for counters, sets, maps and TTLs, one per module."""
