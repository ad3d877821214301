"""Strings, maps and sets under one name each, as the Redis protocol sees them."""
