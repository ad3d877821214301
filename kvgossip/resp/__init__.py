"""A Redis protocol (RESP2 and RESP3) front end. All data semantics are in the service layer.

Reading order: ``server`` accepts clients, ``connection`` reads their commands with ``parser``, ``pipeline``
executes them with the handlers in ``commands/``, and ``replies`` encodes the results.
"""
