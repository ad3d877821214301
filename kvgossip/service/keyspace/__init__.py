"""The Redis data model: one namespace of strings, hashes and sets.

Start with ``keyspace``, the context that every operation takes. Then read ``naming`` (Redis names and storage
keys), ``key_types`` (which type a name has) and ``staging`` (writes). The commands build on those:
``strings``, ``collections``, ``generic`` (DEL, EXPIRE, COPY), ``listing`` (SCAN) and ``fingerprint`` (WATCH).
"""
