"""Benchmarks of what clients observe: client CPU time, failover, watches and start-up time."""
