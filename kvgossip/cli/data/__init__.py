"""Bulk data commands: export, import, diff, backup, restore and batch."""
