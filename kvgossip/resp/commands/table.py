"""All supported commands."""

from kvgossip.resp.client_state import Commands
from kvgossip.resp.commands import (
    connection,
    hashes,
    keys,
    notifications,
    server,
    sets,
    strings,
    transactions,
)

COMMANDS = Commands(
    (name, command)
    for group in (connection, server, strings, keys, transactions, hashes, sets, notifications)
    for name, command in group.COMMANDS.items()
)
