"""The identity and permissions of an authenticated client."""

from dataclasses import dataclass

from kvgossip.model.permissions import Permissions


@dataclass(frozen=True, slots=True)
class Account:
    """The account as which a request has authenticated."""

    name: str
    credential_hash: str
    """The hash of the password or token that was presented. The account may have others."""
    permissions: Permissions
