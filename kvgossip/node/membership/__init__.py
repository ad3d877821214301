"""What a node makes of other nodes: who belongs to its cluster, and when it has caught up with them."""
