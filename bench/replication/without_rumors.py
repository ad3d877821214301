"""``python -m bench.replication.without_rumors serve …``: a node that sends no rumors: anti-entropy alone.

All that is changed is that frames with rumors are thrown away where they would go to the socket.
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
