"""Command output and exit codes: tables, JSON, escaping, and failed writes to stdout."""
