"""The rules for a Redis transaction on an *incomplete* node, which has not copied all of its cluster's data.

A key that such a node lacks may still exist, so a command that finds its key missing fails
(``service/completeness.py``). Suppose that the node has neither ``a`` nor ``b``:

* ``SET a 1; GET b`` would fail halfway. An error undoes nothing, so the client could not safely retry.
  ``check_needs_no_missing_data`` therefore rejects the transaction before its first write.
* ``SET a 1; DEL a; GET a`` is valid, because the transaction itself has deleted ``a``. ``SeenStrings`` lets
  the GET report that the key does not exist.

A function that returns ``Steps`` is a generator, which yields wherever it may be paused for other clients.
"""

from kvgossip.model.ids import Key
from kvgossip.resp.client_state import (
    CommandMode,
    RedisCommand,
    TransactionQueue,
)
from kvgossip.resp.commands.pubsub import PUBLISH_COMMANDS
from kvgossip.resp.commands.queued_keys import keys_of, storage_key, with_databases
from kvgossip.resp.commands.strings import is_unconditional_set
from kvgossip.resp.commands.transaction_limits import keeps_elements
from kvgossip.service.completeness import check_complete
from kvgossip.service.keyspace.keyspace import Keyspace, Steps

_STRING_WRITES = frozenset({"set", "setex", "psetex", "mset", "incr", "decr", "incrby", "decrby"})
_ELEMENT_WRITES = frozenset({"hset", "hmset", "hincrby", "sadd"})


def check_needs_no_missing_data(keyspace: Keyspace, queue: TransactionQueue) -> Steps[None]:
    """Raise ``OperationError`` if a queued command may depend on data that this node lacks.

    This assumes that each write succeeds. If one fails, the commands that depend on it fail when they run.
    ``check_complete`` always raises on an incomplete node, so each call below rejects the transaction.
    """
    written_strings = set[Key]()
    written_collections = set[Key]()
    for command, arguments, database in with_databases(queue, keyspace.database):
        keys = [storage_key(keyspace, key) for key in keys_of(command, arguments, database)]
        yield
        if (yield from _always_writes_strings(keyspace, command, arguments)):
            # Replacing a hash or set deletes all of its elements, of which this node may have only a part.
            if not written_collections.isdisjoint(keys):
                check_complete(keyspace.caller)
            written_strings.update(keys)
        elif command.name in _ELEMENT_WRITES:
            written_collections.update(keys)
        elif not keys and _uses_stored_data(command):  # such as DBSIZE, which may depend on any key
            check_complete(keyspace.caller)
        else:
            must_be_stored = [key for key in keys if key not in written_strings]
            if _only_sets_ttl(command, arguments, keyspace.wall_ms):
                # This needs only the existence of a hash or set, not its elements.
                must_be_stored = [key for key in must_be_stored if key not in written_collections]
            yield from keyspace.require_known(must_be_stored)


class SeenStrings:
    """The strings that have had a value during a transaction. If one is missing later, it was deleted."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._seen = set[Key]()

    def before_command(self, command: RedisCommand, arguments: list[bytes]) -> None:
        """Allow the command to treat missing keys as nonexistent, if all of its keys have been seen."""
        keyspace = self._keyspace
        keys = [storage_key(keyspace, key) for key in keys_of(command, arguments, keyspace.database)]
        self._seen.update(key for key in keys if keyspace.read(key).value is not None)
        keyspace.caller.allows_partial = bool(keys) and self._seen.issuperset(keys)

    def close(self) -> None:
        """Make a missing key an error again."""
        self._keyspace.caller.allows_partial = False


def _always_writes_strings(keyspace: Keyspace, command: RedisCommand, arguments: list[bytes]) -> Steps[bool]:
    if command.name == "set":
        return (yield from is_unconditional_set(keyspace, arguments[3:]))
    return command.name in _STRING_WRITES


def _uses_stored_data(command: RedisCommand) -> bool:
    return command.mode is not CommandMode.NO_DATA and command.name not in PUBLISH_COMMANDS


def _only_sets_ttl(command: RedisCommand, arguments: list[bytes], wall_ms: int) -> bool:
    """Return True for an EXPIRE command with a time in the future, and without a condition such as NX."""
    return "expire" in command.name and len(arguments) == 3 and keeps_elements(command, arguments, wall_ms)
