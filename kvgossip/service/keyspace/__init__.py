"""The Redis data model: one namespace of strings, hashes and sets. Start with ``keyspace``."""
