"""Disk work off the event loop: the commit thread, the group-commit delay and compaction."""
