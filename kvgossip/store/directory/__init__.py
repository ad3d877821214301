"""A node's *data directory*, apart from the storage engine that writes most of its files.

The *database* is the engine's part of the directory. A *foreign* directory is one that seems to have another
use. An *old* directory was written by a release up to 0.16.0, and has not been converted yet.

``files`` names the files, and ``checks`` refuses a directory that cannot be used. ``ownership`` keeps the
directory private, and lets root work in it for another user. ``swap`` replaces the database with a repaired
copy. ``limits`` measures the free space, and ``progress`` reports the steps of a slow start.
"""
