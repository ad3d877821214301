"""Handlers for ``/v1/set`` and ``/v1/map``: single elements, bulk updates and listings."""
