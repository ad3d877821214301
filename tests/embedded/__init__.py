"""Tests of the embedded node, ``kvgossip.Node``."""
