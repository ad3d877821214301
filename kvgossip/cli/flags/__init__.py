"""Argument parsing, and resolution of settings from flags, environment variables and files.

For settings, read ``setting``, ``command_settings``, ``configuration`` and ``unknown_settings``, in order.
"""
