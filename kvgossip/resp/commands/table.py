"""All supported commands."""

from kvgossip.resp.client_state import CommandTable
from kvgossip.resp.commands import (
    connection,
    hashes,
    info,
    keys,
    pubsub,
    scripts,
    sentinel,
    server,
    sets,
    strings,
    transactions,
)

_GROUPS = (connection, server, info, sentinel, strings, keys, transactions, scripts, hashes, sets, pubsub)
COMMANDS = CommandTable((name, command) for group in _GROUPS for name, command in group.COMMANDS.items())
