"""An exhaustive check of short histories of the replicated accounts (docs/internals/testing.md)."""
