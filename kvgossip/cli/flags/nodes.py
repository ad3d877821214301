"""Which nodes a command may ask, how, and how long it waits: what the flags of ``add_url`` say together."""

from collections.abc import Callable
from functools import cached_property

from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE, Access, Names
from kvgossip.client.nodes.node_url import NodeUrl, parse_urls, without_secrets

TIMEOUT_S = 30.0
"""Longer than a node lets a request wait for a slow disk."""
ABOUT_ONE_NODE = frozenset(
    {"backup", "compact", "declare-complete", "diff", "invite", "join", "leave", "restore", "rtt", "status"}
)
"""Commands that would mean something else at another node. They ask only the first one."""
FLAGS = Names(url="--url", ca_file="--ca-file FILE", token=f"--token-file FILE or {TOKEN_VARIABLE}")
"""What the settings of a client are called here."""
NOTHING_SPECIAL = Access(FLAGS)
"""No token, and the authorities that this machine trusts."""
AS_ANYBODY = Access(FLAGS, is_anybody=True)


class Nodes:
    """What a ``Client`` is made of. Its text has no password, so it can be part of a message."""

    def __init__(
        self,
        text: str,
        timeout_s: float = TIMEOUT_S,
        *,
        is_one: bool = False,
        access: Access = NOTHING_SPECIAL,
        read_access: Callable[[], Access] | None = None,
    ) -> None:
        """``text`` is that of ``--url``. ``is_one``: only its first URL counts.

        ``read_access`` builds ``access`` again from its files, which may have been replaced.
        """
        self.read_access = read_access
        self.timeout_s = timeout_s
        self.access = access
        self._text = text
        self._is_one = is_one

    @cached_property
    def turn(self) -> NodeOrder:
        """In which order they are asked: all clients of a command begin with the one that answered last.

        Raises ``SettingError`` if a URL cannot be used.
        """
        return NodeOrder(self._urls()[: 1 if self._is_one else None])

    def waiting(self, timeout_s: float) -> "Nodes":
        """The same nodes, with another time to wait for an answer."""
        return self._with(timeout_s=timeout_s)

    def as_anybody(self) -> "Nodes":
        """The same nodes, for what everybody may ask. It is sent without a secret, whoever answers there."""
        return self._with(access=AS_ANYBODY)

    def unasked(self) -> str:
        """What to add if the only node that may be asked does not answer, although there are others."""
        if self._is_one and len(self._urls()) > 1:
            return "; this command targets a single node, so only the first URL was tried"
        return ""

    def _with(self, **changed: object) -> "Nodes":
        from copy import copy

        _ = self.turn  # shared from now on
        nodes = copy(self)
        vars(nodes).update(changed)
        return nodes

    def _urls(self) -> list[NodeUrl]:
        return parse_urls(self._text, self.access.scheme, setting=FLAGS.url)

    def __str__(self) -> str:
        return without_secrets(self._text)

    def __repr__(self) -> str:
        return str(self)
