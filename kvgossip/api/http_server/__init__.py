"""The port for clients: its connections, from the first byte to the last."""
