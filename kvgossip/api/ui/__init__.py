"""The built-in web UI."""
