"""Replication between zones."""
