"""The load generator of the benchmarks that compare servers, with a client for each protocol."""
