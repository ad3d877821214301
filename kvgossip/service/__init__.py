"""Protocol-independent operations on the store, shared by all front ends.

Each operation checks permissions and readiness, and maintains the caller's session. Start with ``caller``,
then read ``operations`` (single keys), ``ranges`` and ``watch``. ``keyspace`` provides the Redis data model,
and ``history`` provides versions and reverts.
"""
