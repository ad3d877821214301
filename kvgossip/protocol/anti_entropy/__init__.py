"""Anti-entropy: two nodes find what differs, and settle it."""
