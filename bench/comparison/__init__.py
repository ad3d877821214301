"""Benchmarks that compare kvgossip with Redis, etcd, Consul and Serf, and their shared load generator."""
