"""Handlers for reading, writing, listing and watching keys."""
