"""Argument parsing, and resolution of settings from flags, environment variables and files."""
