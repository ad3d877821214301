"""``kvgossip bench``: benchmarks that users run on local nodes or on their own cluster."""
