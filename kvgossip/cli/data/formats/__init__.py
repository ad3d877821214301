"""Parsers for the third-party file formats of ``kvgossip import``. Start with ``detect.py``."""
