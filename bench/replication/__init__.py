"""Benchmarks of gossip, anti-entropy, bootstrapping and membership."""
