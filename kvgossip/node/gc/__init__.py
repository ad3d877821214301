"""What a node forgets for good: expired values, and tombstones that nobody needs any more."""
