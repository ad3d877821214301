"""Replicated accounts in a cluster with members of earlier releases."""
