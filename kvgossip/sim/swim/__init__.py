"""The membership simulator: the members of up to a thousand nodes, without data, in simulated time."""
