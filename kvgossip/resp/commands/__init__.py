"""The supported commands, one module for each group. ``table.py`` joins them."""
