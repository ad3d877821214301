"""Benchmarks of request handling on one node: throughput, latency and event loop stalls."""
