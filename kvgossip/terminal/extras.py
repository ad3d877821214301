"""Advice on installing an optional dependency that fits the Python environment of the command."""

import sys
from importlib.util import find_spec
from shlex import join


def install_advice(extra: str) -> str:
    """Say how to get an extra. The ``pip`` on the PATH may be missing, or belong to another Python."""
    requirement = f"kvgossip[{extra}]"
    if find_spec("pip") is not None:
        return f"run {join([sys.executable, '-m', 'pip', 'install', requirement])}"
    return (
        f"this environment has no pip, so add {requirement} with the tool that created it or, if this is the"
        f" Docker image, run the command on a host that has {requirement}"
    )
