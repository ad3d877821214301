"""Membership: who is in the cluster, who is probed, and who is down."""
