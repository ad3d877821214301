"""``kvgossip import redis://…``: copy the strings, hashes and sets of a running Redis server.

A string becomes a ``kv`` key, a hash a map, and a set a set, exactly as if they had been written through the
node's Redis port. Redis is only read, and nothing on the node is deleted. Data moves in *pages*, each of
which is one string, or some elements of a hash or set.

In reading order: ``importer`` drives the copy, ``url`` and ``connection`` reach Redis, ``reader`` produces
the pages, ``destination`` and ``writer`` store them, and ``report`` tells the user what was copied or
skipped.
"""
