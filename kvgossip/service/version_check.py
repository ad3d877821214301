"""Detects that a different release of the standalone client was installed over the server.

Both distributions install ``kvgossip/__init__.py``, so the one installed last sets ``__version__``. Only the
server ships this file, so ``RELEASE`` is always the server's version.
"""

import kvgossip

RELEASE = "0.18.0.dev0"


def version_mismatch_reason() -> str | None:
    if kvgossip.__version__ == RELEASE:
        return None
    return (
        f"kvgossip-client {kvgossip.__version__} was installed over kvgossip {RELEASE}; remove it with `pip"
        " uninstall kvgossip-client`, and then reinstall kvgossip with --force-reinstall"
    )
