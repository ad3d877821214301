"""``kvgossip import redis://…``: copy the strings, hashes and sets of a running Redis server."""
