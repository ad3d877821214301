"""What the front ends of one node share."""

from kvgossip.runtime.node import Node
from kvgossip.service.access import Access
from kvgossip.service.sessions import Sessions


class Service:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.access = Access(node)
        self.sessions = Sessions(node)
