"""A node that counts the values that its peers send it.

Usage: ``python -P bench/wide_area/counting_node.py FILE TEXT serve …``

For each frame that contains ``TEXT``, it appends the sender's address and the number of occurrences to
``FILE``. It inspects decrypted, decompressed frames, and so counts every copy of a value in any message type.
It is started by its path and imports nothing from ``bench``, so that it can run another checkout's code.
"""

import sys

from kvgossip.cli.main import main
from kvgossip.model.ids import Address
from kvgossip.replica.replica import Replica


def count_received(path: str, text: bytes) -> None:
    receive = Replica.receive

    def receive_and_count(self: Replica, sender: Address, data: bytes, *rest: object) -> None:
        if count := data.count(text):
            with open(path, "a") as file:
                print(sender, count, file=file)
        receive(self, sender, data, *rest)  # type: ignore[arg-type]

    Replica.receive = receive_and_count  # type: ignore[method-assign, assignment]


if __name__ == "__main__":
    count_received(sys.argv.pop(1), sys.argv.pop(1).encode())
    sys.exit(main())
