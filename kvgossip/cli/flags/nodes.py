"""Which nodes a command may ask, how, and how long it waits: what the flags of ``add_url`` say together."""

from collections.abc import Callable
from functools import cached_property

from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE, ClientCredentials, SettingNames
from kvgossip.client.nodes.node_url import NodeUrl, parse_urls, redact_secrets

TIMEOUT_S = 30.0
"""Longer than a node lets a request wait for a slow disk."""
SINGLE_NODE_COMMANDS = frozenset(
    {"backup", "compact", "declare-complete", "diff", "invite", "join", "leave", "restore", "rtt", "status"}
)
"""Commands that would mean something else at another node. They ask only the first one."""
FLAGS = SettingNames(url="--url", ca_file="--ca-file FILE", token=f"--token-file FILE or {TOKEN_VARIABLE}")
"""What the settings of a client are called here."""
DEFAULT_ACCESS = ClientCredentials(FLAGS)
"""No token, and the authorities that this machine trusts."""
ANONYMOUS_ACCESS = ClientCredentials(FLAGS, skip_verification=True)


class Nodes:
    """What a ``Client`` is made of. Its text has no password, so it can be part of a message."""

    def __init__(
        self,
        text: str,
        timeout_s: float = TIMEOUT_S,
        *,
        first_only: bool = False,
        access: ClientCredentials = DEFAULT_ACCESS,
        read_access: Callable[[], ClientCredentials] | None = None,
    ) -> None:
        """``text`` is that of ``--url``. ``is_one``: only its first URL counts.

        ``read_access`` builds ``access`` again from its files, which may have been replaced.
        """
        self.read_access = read_access
        self.timeout_s = timeout_s
        self.access = access
        self._text = text
        self._first_only = first_only

    @cached_property
    def node_order(self) -> NodeOrder:
        """In which order they are asked: all clients of a command begin with the one that answered last.

        Raises ``SettingError`` if a URL cannot be used.
        """
        return NodeOrder(self._urls()[: 1 if self._first_only else None])

    def with_timeout(self, timeout_s: float) -> "Nodes":
        """The same nodes, with another time to wait for an answer."""
        return self._with(timeout_s=timeout_s)

    def anonymous(self) -> "Nodes":
        """The same nodes, for what everybody may ask. It is sent without a secret, whoever answers there."""
        return self._with(access=ANONYMOUS_ACCESS)

    def untried_nodes_hint(self) -> str:
        """What to add if the only node that may be asked does not answer, although there are others."""
        if self._first_only and len(self._urls()) > 1:
            return "; this command targets a single node, so only the first URL was tried"
        return ""

    def _with(self, **overrides: object) -> "Nodes":
        from copy import copy

        _ = self.node_order  # shared from now on
        nodes = copy(self)
        vars(nodes).update(overrides)
        return nodes

    def _urls(self) -> list[NodeUrl]:
        return parse_urls(self._text, self.access.default_scheme, setting=FLAGS.url)

    def __str__(self) -> str:
        return redact_secrets(self._text)

    def __repr__(self) -> str:
        return str(self)
