"""Commands for the local host: running a node, and managing its data, accounts and certificates."""
