"""The HTTP/1.1 server: connection handling and request parsing. Start with ``connection``."""
