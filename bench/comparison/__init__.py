"""The load generator of ``python -m bench peers`` and ``cluster``, with a client for each protocol."""
