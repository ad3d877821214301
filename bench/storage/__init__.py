"""Benchmarks of storage: growth, memory use, crash recovery and tombstone GC."""
