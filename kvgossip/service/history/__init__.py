"""The operations on the history of keys: policies, listings of versions, and reverts."""
