"""Bulk data commands, such as ``export``, ``import``, ``apply`` and ``mirror``. ``tools`` does the work."""
