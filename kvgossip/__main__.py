"""The command line, as ``kvgossip`` or ``python -m kvgossip``."""

import sys


def run() -> int | str:
    """Run one command and return the argument for ``sys.exit``. Ctrl-C exits quietly, even during imports."""
    try:
        try:
            from kvgossip.cli.main import main
        except ModuleNotFoundError as error:
            if error.name != "kvgossip.cli":
                raise
            from kvgossip import ONLY_CLIENT

            return f"kvgossip: {ONLY_CLIENT}"
        return main()
    except KeyboardInterrupt:
        return 130
    except (ImportError, AttributeError) as error:
        if not _lacks_posix(error):
            raise
        from kvgossip import NEEDS_POSIX

        return f"kvgossip: this command {NEEDS_POSIX}"


def _lacks_posix(error: ImportError | AttributeError) -> bool:
    """Return True if ``error`` was caused by a POSIX-only part of the standard library being absent."""
    from importlib.util import find_spec

    module = error.name if isinstance(error, ImportError) else getattr(error.obj, "__name__", None)
    return module in ("fcntl", "os", "resource", "select", "signal", "termios") and find_spec("fcntl") is None


if __name__ == "__main__":
    sys.exit(run())
