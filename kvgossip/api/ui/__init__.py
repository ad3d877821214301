"""The pages of a node for people with a browser."""
