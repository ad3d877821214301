"""Estimates of how far this node is behind its peers, and of how fast it catches up."""
