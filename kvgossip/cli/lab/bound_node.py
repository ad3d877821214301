"""Runs a node whose outgoing connections come from a given source address.

Local nodes all connect from 127.0.0.1 and encrypt what they send, so the TCP proxies that emulate a link
(``lab/partition/link.py``) could not tell on which side of the partition a caller is. This launcher gives
each side its own loopback address, and changes nothing else about the node.
"""

import sys
from functools import partialmethod

from kvgossip.cli.main import main

if __name__ == "__main__":
    from aiohttp import TCPConnector

    bound_init = partialmethod(TCPConnector.__init__, local_addr=(sys.argv.pop(1), 0))
    TCPConnector.__init__ = bound_init  # type: ignore[method-assign, assignment]
    sys.exit(main())
