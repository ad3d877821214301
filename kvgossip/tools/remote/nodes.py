"""A command's connection settings: the node URLs, credentials and timeout from ``add_url``."""

import time
from collections.abc import Iterator
from functools import cached_property
lazy from copy import copy
lazy from random import shuffle

from kvgossip.client.http.failover import FAILOVER_TIMEOUT_S, NodeOrder
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE, ClientCredentials, SettingNames
from kvgossip.client.nodes.node_url import NodeUrl, redact_secrets

TIMEOUT_S = 30.0
"""Longer than a node lets a request wait for a slow disk."""
COPIES_WAIT_S = 5
"""The longest time that a request with ``--replicas`` waits for other nodes."""
SINGLE_NODE_COMMANDS = frozenset(
    {"backup", "compact", "declare-complete", "diff", "invite", "join", "leave", "restore", "rtt", "status"}
)
"""Commands whose meaning depends on the node. They use one URL and never fail over."""
FLAGS = SettingNames(
    url="--url",
    ca_file="--ca-file FILE",
    token=f"--token-file FILE or {TOKEN_VARIABLE}",
    allow_plaintext="--allow-plaintext or KVGOSSIP_ALLOW_PLAINTEXT=true",
)
"""The flag names that the client's error messages refer to."""
DEFAULT_CREDENTIALS = ClientCredentials(FLAGS)
"""No token, and the system's trusted CAs."""
ANONYMOUS_CREDENTIALS = ClientCredentials(FLAGS, skip_verification=True)


class Nodes:
    """The nodes that a ``Client`` connects to. ``str()`` omits passwords, so it is safe to print."""

    def __init__(
        self,
        text: str,
        timeout_s: float = TIMEOUT_S,
        *,
        first_only: bool = False,
        credentials: ClientCredentials = DEFAULT_CREDENTIALS,
        read_replicas: str | None = None,
        write_replicas: str | None = None,
        is_default: bool = False,
    ) -> None:
        """``text`` is the value of ``--url``. With ``first_only``, only its first or nearest URL is used.

        ``read_replicas`` is the ``copies`` of every GET and HEAD, and ``write_replicas`` that of the rest.
        """
        self.is_default = is_default
        """True if the user has named no node, except through a credentials file."""
        self.read_replicas = read_replicas
        self.write_replicas = write_replicas
        self.unconfirmed_writes: list[str] = []
        """An explanation for each write that has missed ``write_replicas``. Copies share this list."""
        self.timeout_s = timeout_s
        self.credentials = credentials
        self._text = text
        self._first_only = first_only
        self._follows_file = credentials.file is not None and credentials.file.url in ("", text)

    @cached_property
    def node_order(self) -> NodeOrder:
        """The failover order. All of a command's clients start with the node that responded last.

        Raises ``SettingError`` if a URL is invalid.
        """
        urls = self._urls()
        order = NodeOrder(urls, self.credentials if self._follows_file else None)
        if not self._first_only:
            return order
        for url in order.own_urls:
            if self._try_to_connect(url) is None:
                return NodeOrder([url])
        for pause_s in order.wait_for_nearest(order.far_urls):
            time.sleep(pause_s)
        return NodeOrder([next(filter(order.far_urls.__contains__, order.urls), urls[0])])

    def with_timeout(self, timeout_s: float) -> Nodes:
        return self._with(timeout_s=timeout_s)

    def reading_like_writes(self) -> Nodes:
        """Return a copy whose reads see all that the command's deletes would cover."""
        return self._with(read_replicas=self.write_replicas)

    def split(self) -> list[Nodes]:
        """Return a copy for each URL, which never fails over. Raises ``SettingError`` if one is invalid."""
        order = self.node_order
        order.refresh()
        for pause_s in order.wait_for_nearest(order.urls):
            time.sleep(pause_s)
        urls = self._urls() if self._first_only else order.urls
        return [self.only(url) for url in urls]

    def reachable(self, *, shuffles: bool = False) -> Iterator[Nodes]:
        """Like ``split``, for a caller that tries one after another.

        A URL that accepts no connection within the short timeout is left out, unless there is no other.
        """
        nodes = self.split()
        if shuffles:
            shuffle(nodes)
        silent: list[Nodes] = []
        has_node = False
        for node in nodes:
            url = node.node_order.first
            error = self._try_to_connect(url) if len(nodes) > 1 else None
            has_node |= error is None
            if isinstance(error, TimeoutError):
                silent.append(node)
            elif error is None or url not in self.node_order.local_guesses:
                yield node
        if not has_node:
            yield from silent[:1]

    def only(self, url: NodeUrl) -> Nodes:
        """Return a copy for one URL, which never fails over."""
        return self._with(node_order=NodeOrder([url]))

    def anonymous(self) -> Nodes:
        """Return a copy for public endpoints, which sends no credentials and accepts any certificate."""
        return self._with(credentials=ANONYMOUS_CREDENTIALS)

    def untried_nodes_hint(self) -> str:
        """Return a suffix for a connection error if further URLs were given but not tried."""
        if self._first_only and len(self._urls()) > 1:
            return "; this command targets a single node, so only the first URL was tried"
        return ""

    def _with(self, **overrides: object) -> Nodes:
        _ = self.node_order  # compute it now, so that the copy shares it
        nodes = copy(self)
        vars(nodes).update(overrides)
        return nodes

    def _try_to_connect(self, url: NodeUrl) -> OSError | None:
        """Return None if a server with a trusted certificate soon accepts a connection. Nothing is sent."""
        from kvgossip.client.http.transport import connect

        context = self.credentials.tls_context if url.is_encrypted else None
        try:
            connect(url.host, url.port, context, min(self.timeout_s, FAILOVER_TIMEOUT_S)).close()
        except OSError as error:
            return error
        except UnicodeError:
            return OSError("invalid host name")
        return None

    def _urls(self) -> list[NodeUrl]:
        return self.credentials.parse_urls(self._text)

    def __str__(self) -> str:
        return redact_secrets(self._text)

    def __repr__(self) -> str:
        return str(self)
