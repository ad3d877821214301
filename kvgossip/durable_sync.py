"""Flushes a file or directory to stable storage.

On macOS, ``fsync`` only hands the data to the drive, whose cache a power failure erases. ``F_FULLFSYNC`` also
flushes that cache.
"""

import errno
import os
import sys

if sys.platform == "darwin":
    import fcntl

_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)


def sync_durably(descriptor: int) -> None:
    """Return once the data and metadata would survive a power failure. Raises ``OSError``.

    A file system without ``F_FULLFSYNC``, such as a network share, gets ``fsync``. Any other error is raised,
    because a second sync can succeed although the first one has lost the data.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)
