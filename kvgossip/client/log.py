"""The logger of the client's background threads.

``logging`` renews its own locks after a fork, but not the lock of a stream such as ``sys.stderr``.
"""

import logging
from typing import Any

from kvgossip.client.fork_guard import ForkGuard, register_guard_hooks


class _GuardedLogger(logging.LoggerAdapter[logging.Logger]):
    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        with ForkGuard():
            self.logger.log(level, msg, *args, stacklevel=2, **kwargs)


log = _GuardedLogger(logging.getLogger("kvgossip.client"))
register_guard_hooks()
