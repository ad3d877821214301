"""The route table: each endpoint's handler, permissions and responses. Start with ``route``."""
