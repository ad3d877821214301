"""An authenticator that grants the permissions in the token: ``Bearer read a/,write b/``.

The permissions are percent-encoded. This lets tests generate accounts without an accounts file.
``tests/security`` covers real authentication.
"""

import asyncio
from collections.abc import Callable
from urllib.parse import quote, unquote

from kvgossip.model.permissions import InvalidPermissionError, Permission, Permissions
from kvgossip.runtime.node import Node
from kvgossip.security.auth.accounts_file import Account
from kvgossip.security.auth.authenticator import AuthenticationError, Authenticator, AuthFailure
from tests.api.server import HttpResult, RunningServer, memory_node

SCHEME = "Bearer"


def trusting_node(**settings) -> Node:
    # A node with accounts and no secret would refuse its peers.
    node = memory_node(open_peers=True, **settings)
    node.guard = TrustingAuthenticator()
    return node


def authorization_for(permissions: str) -> str:
    """Return the ``Authorization`` value for comma-separated permissions."""
    return f"{SCHEME} {quote(permissions, safe=' /,')}"


def request_as(
    server: RunningServer,
    permissions: str | None,
    method: str,
    target: str,
    body: bytes | None = None,
    **headers: str,
) -> HttpResult:
    """Send a request with the given permissions, or without credentials if they are None."""
    request_headers = {name.replace("_", "-"): text for name, text in headers.items()}
    if permissions is not None:
        request_headers["Authorization"] = authorization_for(permissions)
    return server.call(method, target, body, request_headers)


class TrustingAuthenticator(Authenticator):
    """Like the real authenticator, it caches credentials only after verifying them once."""

    def __init__(self) -> None:
        self.failure_counts = dict.fromkeys(AuthFailure, 0)
        self.known: dict[str, Account] = {}
        self.revoked: set[Permission] = set()
        """Permissions that have been revoked from all accounts."""
        self._hooks: list[Callable[[], None]] = []
        self._reload_error = None

    def authenticate_cached(self, authorization: str, client_ip: str) -> Account | None:
        return self.known.get(authorization)

    async def authenticate(self, authorization: str | None, client_ip: str) -> Account:
        await asyncio.sleep(0)  # the real one may take a while
        if authorization is None or not authorization.startswith(SCHEME):
            raise AuthenticationError("say who you are")
        lines = map(unquote, authorization.removeprefix(SCHEME).strip().split(","))
        try:
            permissions = Permissions(Permission.parse(line) for line in lines if line)
        except InvalidPermissionError:
            raise AuthenticationError("no account has this") from None
        account = Account("ada", authorization, permissions)
        return self.known.setdefault(authorization, account)

    def is_allowed(self, account: Account, permission: Permission) -> bool:
        return permission not in self.revoked and account.permissions.allows(permission)

    def permissions_of(self, account: Account) -> Permissions:
        current = self.known.get(account.credential_hash, account)
        return Permissions(each for each in current.permissions if each not in self.revoked)

    def is_valid(self, account: Account) -> bool:
        return True

    def on_change(self, hook: Callable[[], None]) -> None:
        self._hooks.append(hook)

    def replace_permissions(self, authorization: str, *permissions: Permission) -> None:
        """Give a token other permissions than those that it names."""
        self.known[authorization] = Account("ada", authorization, Permissions(permissions))
        for hook in self._hooks:
            hook()

    def revoke(self, permission: Permission) -> None:
        """Revoke a permission from all accounts."""
        self.revoked.add(permission)
        self.known.clear()
        for hook in self._hooks:
            hook()

    async def reload_on_change(self) -> None:
        """Do nothing, since there is no accounts file to reload."""
