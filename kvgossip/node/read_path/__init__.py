"""What reads return: views of single keys, and scans over ranges of keys. Nothing here changes any state."""
