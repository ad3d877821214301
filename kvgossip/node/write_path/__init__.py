"""The way of a write to the disk: admission, the entry it makes, and what is staged for the next commit."""
