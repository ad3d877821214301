"""Detects whether the running Python was built with profile-guided optimization (PGO).

A CPython without PGO serves about a sixth fewer requests, and is unrepresentative: the builds of
distributions, container images and python.org all use it, although ``pyenv install`` by default does not.
Benchmarks therefore record their interpreter, and do not save results from an unoptimized one.
"""

import platform
import sys
import sysconfig
from collections.abc import Mapping

_PROFILE_FLAGS = ("-fprofile-use", "-fprofile-instr-use")
"""The flags that make GCC and Clang apply a profile."""


def is_optimized(build: Mapping[str, object] | None = None) -> bool:
    """Return True if ``sysconfig`` shows that the interpreter was built with PGO.

    Most builds record ``./configure --enable-optimizations``, and ``make profile-opt`` leaves its compiler
    flag. Debian and Ubuntu use the latter but erase the flag everywhere, which makes them the only builds
    with an empty ``PGO_PROF_USE_FLAG``.

    ``build`` supplies the configuration variables of another interpreter.
    """
    config_vars = sysconfig.get_config_vars() if build is None else build
    if config_vars.get("Py_DEBUG"):
        return False
    flags = str(config_vars.get("PY_CFLAGS_NODIST"))
    return (
        "--enable-optimizations" in str(config_vars.get("CONFIG_ARGS"))
        or any(flag in flags for flag in _PROFILE_FLAGS)
        or (bool(config_vars.get("PGO_PROF_GEN_FLAG")) and config_vars.get("PGO_PROF_USE_FLAG") == "")
    )


def unoptimized_build_message() -> str:
    """Explain why results are not saved, and which interpreter to use instead."""
    python = f"{platform.python_implementation()} {platform.python_version()} ({sys.executable})"
    return (
        f"{python} was built without optimisation, so figures are printed and not kept.\n"
        "To keep them use a Python that was built with it: that of uv, conda-forge or the image "
        "python:3,\nor one made by ./configure --enable-optimizations "
        "(PYTHON_CONFIGURE_OPTS=--enable-optimizations pyenv install VERSION)."
    )
