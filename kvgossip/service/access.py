"""Authentication, and the permissions of a request for as long as it runs.

A ``Permit`` records the permissions that its request uses. When the accounts are reloaded, the requests that
have lost one of them are told so. A node without accounts gives everybody ``UNRESTRICTED``.
"""

from collections.abc import Callable, Collection, Sequence

from kvgossip.model.ids import Key, Kind, collection_of, is_element
from kvgossip.model.permissions import EVERYTHING, Act, Permission
from kvgossip.node.write_path.operations import Change, Purge, SetPolicy, Write
from kvgossip.runtime.node import Node
from kvgossip.security.auth.account import Account
from kvgossip.security.auth.authenticator import Authenticator, UnknownClientError
from kvgossip.service.errors import OperationError, Reason

OF_KEYS = (Act.READ, Act.WRITE)
KNOWN_MAX = 512
"""How many pairs of credentials and address ``Access.recognize`` remembers."""


class Permit:
    """What one request may do: the ``rights`` that its account had when it arrived.

    The ``demand`` methods raise ``OperationError`` for the first permission that is missing.
    """

    __slots__ = ("_account", "_end", "_lost", "_used", "is_limited", "rights")

    def __init__(self, account: Account | None) -> None:
        self._account = account
        self.is_limited = account is not None
        self.rights = EVERYTHING if account is None else account.rights
        self._end: Callable[[], None] | None = None
        self._used: Sequence[Permission] = ()
        self._lost: Permission | None = None

    @property
    def account_name(self) -> str:
        """Empty on a node without accounts."""
        return "" if self._account is None else self._account.name

    def demand(self, acts: Collection[Act], name: bytes = b"") -> None:
        """Use these permissions, for the key ``name`` or all keys that start with it."""
        if self.is_limited:
            self._used = [Permission(act, name.decode() if act in OF_KEYS else "") for act in acts]
            for right in self._used:
                if not self.rights.allows(right):
                    raise _missing(right)

    def demand_range(self, acts: Collection[Act], prefix: bytes) -> None:
        """Use the permission to write all keys that start with ``prefix``, or to read some of them."""
        if not self.is_limited:
            return
        if Act.WRITE in acts:
            if prefix or not self.rights.writable:  # otherwise the error is that the prefix is missing
                self.demand(acts, prefix)
            return
        self._used = [Permission(Act.READ, one.decode()) for one in self.readable(prefix)]
        if not self._used:
            raise _missing(Permission(Act.READ, prefix.decode()))

    def use_keys(self) -> None:
        """Use all permissions on keys that the account has. ``demand_key`` then checks each key."""
        if self.is_limited:
            self._used = [right for right in self.rights if right.act in OF_KEYS]

    def demand_key(self, act: Act, key: Key) -> None:
        """Check one key or element."""
        name = (collection_of(key) if key[0] > Kind.MV and is_element(key) else key)[1:]
        if not (self.rights.may_write(name) if act is Act.WRITE else self.rights.may_read(name)):
            raise _missing(Permission(act, name.decode()))

    def authorize(self, changes: Sequence[Change]) -> Sequence[Change]:
        """Check changes, and return them with the account's name on each write, for the history."""
        if not self.is_limited:
            return changes
        for change in changes:
            if isinstance(change, SetPolicy | Purge):
                self.demand((Act.OPERATE,))
            else:
                self.demand_key(Act.WRITE, change.key)
        name = self.account_name
        return [Write(*one[:4], name) if isinstance(one, Write) else one for one in changes]

    def readable(self, prefix: bytes) -> list[bytes]:
        """The sorted, disjoint prefixes of the names that start with ``prefix`` and may be read."""
        allowed = self.rights.readable
        return [max(prefix, one) for one in allowed if one.startswith(prefix) or prefix.startswith(one)]

    def on_loss(self, end: Callable[[], None]) -> None:
        """Call ``end`` when a permission in use is revoked, because the request may be waiting then."""
        if self.is_limited:
            self._end = end

    @property
    def is_lost(self) -> bool:
        """True once a permission in use has been revoked."""
        return self._lost is not None

    def check(self) -> None:
        """Raise ``OperationError`` if a permission in use has been revoked."""
        if self._lost is not None:
            raise _missing(self._lost)

    def review(self, guard: Authenticator) -> OperationError | None:
        """End the request if it has lost a permission. Returns what ``check`` raises from then on."""
        assert self._account is not None
        for right in self._used:
            if not guard.may(self._account, right):
                self._lost = right
                if self._end is not None:
                    self._end()
                return _missing(right)
        return None


UNRESTRICTED = Permit(None)


class Access:
    """Issues the permits of one node. ``credentials`` are ``Bearer TOKEN``, or ``Basic`` with a password."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._active: dict[Permit, Callable[[Permit, OperationError], None]] = {}
        self._known: dict[tuple[str, str], Permit] = {}
        if node.guard is not None:
            node.guard.on_change(self._review)

    async def authenticate(
        self, credentials: str | None, address: str, on_revoked: Callable[[Permit, OperationError], None]
    ) -> Permit:
        """Return a permit, which must be given to ``release``. Raises ``OperationError``."""
        if self._node.guard is None:
            return UNRESTRICTED
        try:
            permit = Permit(await self._node.guard.identify(credentials, address))
        except UnknownClientError as error:
            reason = Reason.UNKNOWN_ACCOUNT if error.wait_s is None else Reason.TOO_MANY_GUESSES
            raise OperationError(reason, str(error), retry_after_s=error.wait_s) from None
        self._active[permit] = on_revoked
        return permit

    def recognize(self, credentials: str, address: str) -> Permit | None:
        """Return a permit for single keys, valid now, without waiting. None if it takes ``authenticate``."""
        if self._node.guard is None:
            return UNRESTRICTED
        permit = self._known.get((credentials, address))
        if permit is None and credentials and (account := self._node.guard.recognise(credentials, address)):
            if len(self._known) >= KNOWN_MAX:
                self._known.clear()
            permit = self._known[credentials, address] = Permit(account)
        return permit

    def is_active(self, permit: Permit) -> bool:
        return permit in self._active

    def release(self, permit: Permit) -> None:
        self._active.pop(permit, None)

    def _review(self) -> None:
        assert self._node.guard is not None
        self._known.clear()
        for permit, on_revoked in list(self._active.items()):
            if (error := permit.review(self._node.guard)) is not None:
                on_revoked(permit, error)


def _missing(right: Permission) -> OperationError:
    """The detail is the line that an operator would add to the account."""
    return OperationError(Reason.MISSING_RIGHT, str(right))
