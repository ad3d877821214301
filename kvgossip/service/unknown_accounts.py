"""Changes to an account that this node does not know, but that another member may accept.

Such an account exists only in that member's file, or was added beyond a network partition. Members gossip
only a digest of their accounts, so its name cannot be looked up. It is removed if any member may have other
accounts than this node. Otherwise the name is probably misspelled, which must not pass for a removal.
"""

import asyncio

from kvgossip.model.member import AccountMode
from kvgossip.runtime.accounts.enforcement import POLL_S
from kvgossip.runtime.accounts.ledger_rows import other_members
from kvgossip.runtime.node import Node

SETTLE_S = 2.0
"""How long the digests may take to agree after a change."""


async def find_possible_holders(node: Node, name: str, wait_s: float) -> list[str]:
    """Return the names of the members that may accept ``name``, or none if this node knows the account."""
    for _ in range(round(min(wait_s, SETTLE_S) / POLL_S)):
        if not _possible_holders(node, name):
            break
        await asyncio.sleep(POLL_S)
    return _possible_holders(node, name)


def _possible_holders(node: Node, name: str) -> list[str]:
    ledger = node.accounts.ledger
    if not ledger or name in ledger or name in node.accounts.authenticator.file:
        return []
    own = node.replica.members(node.now())[0].member
    return sorted(
        status.member.name
        for status in other_members(node.replica)
        if status.state != "alive"
        or status.member.account_mode is not AccountMode.CLUSTER
        or status.member.accounts_digest != own.accounts_digest
    )
