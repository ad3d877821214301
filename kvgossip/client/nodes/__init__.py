"""Connection settings: node URLs, account credentials and trusted certificates."""
