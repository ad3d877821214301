"""The state that all clients of a front end share: access control and decoded session tokens."""

from kvgossip.runtime.node import Node
from kvgossip.service.access import AccessControl
from kvgossip.service.sessions import SessionCache


class Service:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.access = AccessControl(node)
        self.sessions = SessionCache(node)
