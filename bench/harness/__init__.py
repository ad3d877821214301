"""Code that the benchmarks share: load generators, prefilled stores, namespaces and result files."""
