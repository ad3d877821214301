"""The release of the code of a node. A client that was installed by itself may be of another one."""

import kvgossip

RELEASE = "0.5.0.dev0"


def version_mismatch_reason() -> str | None:
    """What to do if the client beside this code is of another release; None if all is well."""
    if kvgossip.__version__ == RELEASE:
        return None
    return (
        f"kvgossip-client {kvgossip.__version__} was installed over kvgossip {RELEASE}; remove it with `pip"
        " uninstall kvgossip-client`, and then reinstall kvgossip with --force-reinstall"
    )
