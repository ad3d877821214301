"""The identity and permissions of an authenticated client."""

from dataclasses import dataclass

from kvgossip.model.permissions import Permissions


@dataclass(frozen=True, slots=True)
class Account:
    """An authenticated account, with the credential that it used."""

    name: str
    credential_hash: str
    """The hash of the password or token that was presented. The account may have others."""
    permissions: Permissions
