"""Models of Redis clients for ``zone.py``. ``node`` is where each would send a command now."""

from kvgossip.resp.commands.sentinel import sentinel
from kvgossip.resp.replies import CommandError

RETRY_S = 5
"""Jedis's wait before it connects to a sentinel again."""


def ask(connection):
    try:
        host, _ = sentinel(connection, b"get-master-addr-by-name", b"shop")
    except CommandError:
        return None
    return connection.node.zone.by_host[host.decode()]


class _Client:
    def __init__(self, zone):
        self.zone, self.host = zone, f"10.1.0.{len(zone.observers)}"
        self.connection = None
        zone.observers.append(self)

    @property
    def node(self):
        return None if self.connection is None or self.connection.is_closed else self.connection.node

    def _send_command(self):
        if self.node and self.connection.is_answered and self.connection.sentinel.follows_discovery:
            self.node.failover.check_input(self.connection, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n")


class PollingClient(_Client):
    """Like redis-py, it polls the sentinels until it has a connection, and then keeps that."""

    def __init__(self, zone, *, timeout_s=5, is_idle=False):
        super().__init__(zone)
        self._sentinels = zone.rng.sample(zone.nodes, len(zone.nodes))
        self._timeout_s, self._is_idle = timeout_s, is_idle
        self._answered_s = zone.now_s

    def tick(self):
        if self.node is None:
            self._discover()
        elif self.connection.is_answered:
            self._answered_s = self.zone.now_s
            if not self._is_idle:
                self._send_command()
        elif self.zone.now_s > self._answered_s + self._timeout_s:
            self.connection.divert()

    def _discover(self):
        for node in self._sentinels:
            if node.is_running:
                connection = node.connect(self.host)
                master = ask(connection)
                connection.divert()
                if master is not None:
                    self.connection, self._answered_s = master.connect(self.host), self.zone.now_s
                    return


class ObeyingClient(_Client):
    """Like Jedis, it asks each sentinel once, listens to all of them, and obeys the last message."""

    def __init__(self, zone):
        super().__init__(zone)
        self.master = None
        self.move_count = 0
        self._listeners = dict.fromkeys(zone.rng.sample(zone.nodes, len(zone.nodes)))
        self._retry_s = dict.fromkeys(zone.nodes, 0)

    def tick(self):
        for node in self._listeners:
            self._listen(node)
        if self.master is not None and self.node is not self.master:
            if self.node is not None:
                self.connection.divert()
            self.connection = self.master.connect(self.host)
        self._send_command()

    def _listen(self, node):
        now_s, listener = self.zone.now_s, self._listeners[node]
        if listener is None:
            if now_s < self._retry_s[node]:
                return
            listener = self._listeners[node] = node.connect(self.host)
        if listener and listener.is_answered and not listener.subscription_count:
            if master := ask(listener):
                self._use(master)
                listener.subscribe()
            else:
                listener.divert()
        while listener and listener.messages:
            service, _, _, host, _ = listener.messages.pop(0).split()
            if service == "shop":
                self._use(self.zone.by_host[host])
        if listener is None or listener.is_closed:
            self._listeners[node], self._retry_s[node] = None, now_s + RETRY_S

    def _use(self, master):
        self.move_count += master is not self.master
        self.master = master


class PlainClient(_Client):
    """It knows one node, and nothing of Sentinel."""

    def __init__(self, zone, node):
        super().__init__(zone)
        self._node = node
        self.connect_count = 0

    def tick(self):
        if self.node is None:
            self.connection = self._node.connect(self.host)
            self.connect_count += self.connection is not None
        elif self.connection.is_answered:
            assert not self._node.failover.is_misplaced(self.connection), "ROLE and INFO must say master"
            self._send_command()
