"""A node that replicates by anti-entropy alone, because its transport drops all gossip frames.

Usage: ``python -m bench.replication.without_rumors serve …``
"""

import sys

from kvgossip.cli.main import main
from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Lane
from kvgossip.runtime.transport.transport import Transport
from kvgossip.wire import codec, messages

_RUMORS = messages.RumorPush | messages.RumorPull | messages.RumorAnswer
_send = Transport.send


def _send_no_rumor(self: Transport, to: Address, data: bytes, lane: Lane) -> None:
    if not isinstance(codec.decode(data), _RUMORS):
        _send(self, to, data, lane)


if __name__ == "__main__":
    Transport.send = _send_no_rumor  # type: ignore[method-assign]
    sys.exit(main())
