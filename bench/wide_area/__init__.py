"""Benchmarks of replication between sites over emulated wide-area links."""
