"""The check that comes first in every command that opens or creates a data directory."""

from kvgossip.cli.terminal.exit_code import CommandError


def require_rocksdict() -> None:
    """Raise ``CommandError`` unless rocksdict is installed."""
    from kvgossip.store.rocks.availability import NEEDS_ROCKSDICT, has_rocksdict

    if not has_rocksdict():
        raise CommandError(NEEDS_ROCKSDICT)
