"""A Redis protocol (RESP2 and RESP3) front end. All data semantics are in the service layer.

Reading order: ``server`` accepts clients, ``connection`` reads their commands with ``parser``, ``pipeline``
executes them with the handlers in ``commands/``, and ``replies`` encodes the results.

* Writes: ``committer`` runs the pipeline in a transaction, and settles its replies.
* Long commands: ``execution`` pauses them, and ``torn_reads`` keeps them from seeing half of a transaction.
* Flow control: ``socket_writer``, ``memory_budget`` and ``memory_account``.
* The read cache: ``cached_replies`` fills it, and ``cache_shortcut`` serves hits without parsing.
* Pub/sub: ``broker`` and ``subscribers``.
"""
