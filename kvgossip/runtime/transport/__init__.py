"""Connections between nodes: opened, proven, encrypted, and watched."""
