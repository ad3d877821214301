"""Authentication and authorization, including revocation during a running request.

When the accounts change, the requests that have lost their credential or a permission in use are notified.
A request gains no permissions while it runs, unless it asks for them, as a watch of a prefix does.
On a node without accounts, every request gets ``UNRESTRICTED``.
"""

from collections.abc import Callable, Collection, Sequence

from kvgossip.model.ids import COLLECTIONS, Key, collection_of, is_element
from kvgossip.model.member import AccountMode
from kvgossip.model.permissions import ALL_PERMISSIONS, Action, Permission, Permissions
from kvgossip.replica.writes.operations import Change, Purge, SetPolicy, Write
from kvgossip.runtime.accounts.enforcement import SUSPENDED_REASON
from kvgossip.runtime.node import Node
from kvgossip.security.auth.accounts_file import Account
from kvgossip.security.auth.authenticator import AuthenticationError, Authenticator
from kvgossip.service.errors import OperationError, Reason

KEY_ACTIONS = (Action.READ, Action.WRITE)
CACHED_PERMITS_MAX = 512


class Permit:
    """The authorization of one request, based on its account's permissions when it arrived.

    The ``require`` methods raise ``OperationError`` for the first missing permission.
    """

    __slots__ = (
        "_account",
        "_in_use",
        "_is_exempt",
        "_latest",
        "_on_changed",
        "_on_revoked",
        "_revoked",
        "is_restricted",
        "permissions",
    )

    def __init__(self, account: Account | None) -> None:
        self._account = account
        self.is_restricted = account is not None
        self.permissions = ALL_PERMISSIONS if account is None else account.permissions
        self._latest = self.permissions
        """The account's permissions after the last change of the accounts."""
        self._on_changed: Callable[[], object] | None = None
        self._on_revoked: Callable[[], None] | None = None
        self._in_use: set[Permission] = set()
        self._is_exempt = False
        self._revoked: tuple[Reason, str] | None = None

    @property
    def account_name(self) -> str:
        """The name of the account, or an empty string on a node without accounts."""
        return "" if self._account is None else self._account.name

    def require(self, actions: Collection[Action], name: bytes = b"") -> None:
        """Check permissions for the key or prefix ``name``, and track them for revocation."""
        if self.is_restricted:
            for action in actions:
                permission = Permission(action, name.decode() if action in KEY_ACTIONS else "")
                if not self.permissions.allows(permission):
                    raise _permission_error(permission)
                self._in_use.add(permission)

    def require_range(self, actions: Collection[Action], prefix: bytes) -> None:
        """Require write access to all keys with ``prefix``, or read access to at least some of them."""
        if not self.is_restricted:
            return
        if Action.WRITE in actions:
            if not prefix and self.permissions.writable:
                # The account may write some keys, but has named no prefix. The handler reports that, which is
                # more helpful than asking for the permission to write all keys.
                return
            self.require(actions, prefix)
            return
        readable = self.readable_prefixes(prefix)
        if not readable:
            raise _permission_error(Permission(Action.READ, prefix.decode()))
        self._in_use.update(Permission(Action.READ, granted.decode()) for granted in readable)

    def track_permissions(self, actions: Collection[Action]) -> None:
        """Track all of the account's permissions for ``actions``, which the caller then checks itself."""
        if self.is_restricted:
            self._in_use.update(permission for permission in self.permissions if permission.action in actions)

    def exempt_from_revocation(self) -> None:
        self._is_exempt = True

    def require_key(self, action: Action, key: Key) -> None:
        """Check the permission for one key or element, without tracking it for revocation."""
        # Permissions apply to names without the leading kind byte. An element has those of its set or map.
        may_be_element = key[0] in COLLECTIONS  # saves a call for plain keys
        owner = collection_of(key) if may_be_element and is_element(key) else key
        name = owner[1:]
        is_allowed = self.permissions.may_write if action is Action.WRITE else self.permissions.may_read
        if not is_allowed(name):
            self.check()  # a revoked credential has lost all permissions, and is the better explanation
            raise _permission_error(Permission(action, name.decode()))

    def authorize(self, changes: Sequence[Change]) -> Sequence[Change]:
        """Check changes, and return them with the account's name on each write, for the history."""
        if not self.is_restricted:
            return changes
        for change in changes:
            if isinstance(change, SetPolicy | Purge):
                self.require((Action.OPERATE,))
            else:
                self.require_key(Action.WRITE, change.key)
        account = self.account_name
        return [
            Write(change.key, change.value, change.context, change.condition, account)
            if isinstance(change, Write)
            else change
            for change in changes
        ]

    def readable_prefixes(self, prefix: bytes) -> list[bytes]:
        """Return the sorted, disjoint prefixes under ``prefix`` that the account may read.

        Where a granted prefix and the requested one overlap, the longer one (their ``max``) is the
        intersection: a grant of ``app/`` and a request for ``a`` give ``app/``.
        """
        return _readable_prefixes(self.permissions, prefix)

    def try_extend_range(self, prefix: bytes) -> bool:
        """Adopt the account's current permissions if they cover more keys under ``prefix``, and say so."""
        if self._latest is self.permissions or self.is_revoked:
            return False
        if all(map(self.permissions.may_read, _readable_prefixes(self._latest, prefix))):
            return False
        self.permissions = self._latest
        self.require_range((Action.READ,), prefix)
        return True

    def on_changed(self, callback: Callable[[], object] | None) -> None:
        """Register a callback for every change of the accounts that does not revoke this permit."""
        if self.is_restricted:
            self._on_changed = callback

    def on_revoked(self, callback: Callable[[], None]) -> None:
        """Register a callback that wakes a waiting request when a permission in use is revoked."""
        if self.is_restricted:
            self._on_revoked = callback

    @property
    def is_revoked(self) -> bool:
        return self._revoked is not None

    def check(self) -> None:
        if self._revoked is not None:
            raise OperationError(*self._revoked)

    def revalidate(self, authenticator: Authenticator) -> OperationError | None:
        """Notify the request if it has lost a permission, and return the error that ``check`` will raise."""
        account = self._account
        assert account is not None
        held = {*self.permissions, *self._in_use}
        lost = {permission for permission in held if not authenticator.is_allowed(account, permission)}
        if lost:  # the request may check further permissions later
            self.permissions = Permissions(held - lost)
        self._latest = authenticator.permissions_of(account) or self.permissions
        if self._is_exempt:
            return None
        if not authenticator.is_valid(account):
            self._revoked = (Reason.UNKNOWN_ACCOUNT, "the account or its credential was revoked")
        elif lost & self._in_use:
            self._revoked = (Reason.MISSING_RIGHT, str(min(lost & self._in_use)))
        else:
            if self._on_changed is not None:
                self._on_changed()
            return None
        if self._on_revoked is not None:
            self._on_revoked()
        return OperationError(*self._revoked)


UNRESTRICTED = Permit(None)


class AccessControl:
    """Issues the permits of one node. ``credentials`` are ``Bearer TOKEN``, or ``Basic`` with a password.

    ``node.guard`` is the node's ``Authenticator``, or None if it has no accounts.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._active: dict[Permit, Callable[[Permit, OperationError], None]] = {}
        self._cache: dict[tuple[str, str], Permit] = {}
        (node.guard or node.accounts.authenticator).on_change(self._revalidate_permits)

    async def authenticate(
        self, credentials: str | None, address: str, on_revoked: Callable[[Permit, OperationError], None]
    ) -> Permit:
        """Return a permit, which must be given to ``release``. Raises ``OperationError``."""
        if self._node.guard is None:
            return UNRESTRICTED
        accounts = self._node.accounts
        if credentials and accounts.mode is AccountMode.SUSPENDED:
            await self.hold_login(credentials, address)
        try:
            permit = Permit(await self._node.guard.authenticate(credentials, address))
        except AuthenticationError as error:
            if credentials is not None and accounts.mode is AccountMode.SUSPENDED:
                # The credentials may be valid, so the client should try another node.
                detail = f"the node {SUSPENDED_REASON}; try another node"
                raise OperationError(Reason.NOT_READY, detail) from None
            reason = Reason.UNKNOWN_ACCOUNT if error.retry_after_s is None else Reason.TOO_MANY_GUESSES
            raise OperationError(reason, str(error), retry_after_s=error.retry_after_s) from None
        self._active[permit] = on_revoked
        return permit

    async def hold_login(self, credentials: str, address: str) -> None:
        """Wait out a brief suspension of the accounts, unless the credentials are already accepted."""
        if self.authenticate_cached(credentials, address) is None:
            await self._node.accounts.wait_out_suspension()

    def authenticate_cached(self, credentials: str, address: str) -> Permit | None:
        """Return a currently valid permit for single-key requests, or None if ``authenticate`` is needed.

        This never waits, because it accepts only credentials that need no slow verification. The permit is
        shared between requests, needs no ``release``, and is not notified of revocations.
        """
        if self._node.guard is None:
            return UNRESTRICTED
        permit = self._cache.get((credentials, address))
        if (
            permit is None
            and credentials
            and (account := self._node.guard.authenticate_cached(credentials, address))
        ):
            if len(self._cache) >= CACHED_PERMITS_MAX:
                self._cache.clear()
            permit = self._cache[credentials, address] = Permit(account)
        return permit

    def is_active(self, permit: Permit) -> bool:
        return permit in self._active

    def release(self, permit: Permit) -> None:
        self._active.pop(permit, None)

    def _revalidate_permits(self) -> None:
        self._cache.clear()
        for permit, on_revoked in list(self._active.items()):
            assert self._node.guard is not None
            if (error := permit.revalidate(self._node.guard)) is not None:
                on_revoked(permit, error)


def _readable_prefixes(permissions: Permissions, prefix: bytes) -> list[bytes]:
    return [
        max(prefix, granted)
        for granted in permissions.stored_prefixes(Action.READ)
        if granted.startswith(prefix) or prefix.startswith(granted)
    ]


def _permission_error(permission: Permission) -> OperationError:
    """Build the error for a missing permission. Its detail is the line to add to the account."""
    return OperationError(Reason.MISSING_RIGHT, str(permission))
