"""A guard that believes what a request says of its own rights: ``Authorization: Bearer read a/,write b/``.

The lines are percent-encoded. So a test can draw accounts without a file. How an account proves itself is the
business of ``tests/security``.
"""

import asyncio
from collections.abc import Callable
from typing import TextIO
from urllib.parse import quote, unquote

from kvgossip.model.permissions import Permission, Permissions, RightError
from kvgossip.runtime.node import Node
from kvgossip.security.auth.account import Account
from kvgossip.security.auth.authenticator import Authenticator, Refusal, UnknownClientError
from tests.api.server import Answer, Served, memory_node

SCHEME = "Bearer"


def trusting_node(
    *,
    allow_faults: bool = False,
    allow_origin: tuple[str, ...] = (),
    allow_host: tuple[str, ...] = (),
    open_metrics: bool = False,
    log_to: TextIO | None = None,
) -> Node:
    node = memory_node(
        allow_faults=allow_faults,
        allow_origin=allow_origin,
        allow_host=allow_host,
        open_metrics=open_metrics,
        log_to=log_to,
    )
    node.guard = TrustingGuard()
    return node


def header_of(rights: str) -> str:
    """The header of an account with these rights, separated by commas."""
    return f"{SCHEME} {quote(rights, safe=' /,')}"


def ask(
    served: Served, rights: str | None, method: str, target: str, body: bytes | None = None, **headers: str
) -> Answer:
    """The answer to an account with these rights; to nobody if they are None."""
    named = {name.replace("_", "-"): text for name, text in headers.items()}
    if rights is not None:
        named["Authorization"] = header_of(rights)
    return served.call(method, target, body, named)


class TrustingGuard(Authenticator):
    """Like the real one, it recognises only what it has identified before."""

    def __init__(self) -> None:
        self.refused = dict.fromkeys(Refusal, 0)
        self.known: dict[str, Account] = {}
        self.taken: set[Permission] = set()
        """Rights that nobody has any more."""
        self._hooks: list[Callable[[], None]] = []
        self._trouble = None

    def recognise(self, authorization: str, client: str) -> Account | None:
        return self.known.get(authorization)

    async def identify(self, authorization: str | None, client: str) -> Account:
        await asyncio.sleep(0)  # the real one may take a while
        if authorization is None or not authorization.startswith(SCHEME):
            raise UnknownClientError("say who you are")
        lines = map(unquote, authorization.removeprefix(SCHEME).strip().split(","))
        try:
            rights = Permissions(Permission.parse(line) for line in lines if line)
        except RightError:
            raise UnknownClientError("no account has this") from None
        account = Account("ada", authorization, rights)
        return self.known.setdefault(authorization, account)

    def may(self, account: Account, needed: Permission) -> bool:
        return needed not in self.taken and account.rights.allows(needed)

    def on_change(self, hook: Callable[[], None]) -> None:
        self._hooks.append(hook)

    def take(self, right: Permission) -> None:
        """Take a right away from everybody."""
        self.taken.add(right)
        self.known.clear()
        for hook in self._hooks:
            hook()

    async def keep_current(self) -> None:
        """There is no file."""
