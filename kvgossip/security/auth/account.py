"""One account: a name, how its holder proves to be it, and what it may do."""

from dataclasses import dataclass

from kvgossip.model.permissions import Permissions


@dataclass(frozen=True, slots=True)
class Account:
    """An account as a request has proven it."""

    name: str
    credential_hash: str
    """The hash of the password or the token that was shown. The account may have others."""
    permissions: Permissions
