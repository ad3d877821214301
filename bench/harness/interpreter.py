"""Whether the Python that runs was built with optimisation.

A CPython that was compiled without profile-guided optimisation answers about a sixth fewer requests, and
hardly any user has one: those of distributions, container images and python.org are built with it.
``pyenv install`` builds without, unless it is told otherwise. So a benchmark names its interpreter, and keeps
no figures of a slow one.
"""

import platform
import sys
import sysconfig
from collections.abc import Mapping

_PROFILE_FLAGS = ("-fprofile-use", "-fprofile-instr-use")
"""With which GCC and Clang apply a profile."""


def is_optimized(build: Mapping[str, object] | None = None) -> bool:
    """True if the interpreter was built with profile-guided optimisation, by what ``sysconfig`` records.

    Most builds are made by ``./configure --enable-optimizations``, which is recorded. ``make profile-opt``
    leaves the compiler's flag for it. Debian and Ubuntu run that, too, but erase the flag from the record
    wherever it stands: ``PGO_PROF_USE_FLAG`` is empty, which it is in no other build.

    ``build``: the record of another interpreter than this one.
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
    """Why nothing that this interpreter measures is kept, and which one to use instead."""
    python = f"{platform.python_implementation()} {platform.python_version()} ({sys.executable})"
    return (
        f"{python} was built without optimisation, so figures are printed and not kept.\n"
        "To keep them use a Python that was built with it: python3 of Debian or Ubuntu, that of the image "
        "python:3,\nor one made by ./configure --enable-optimizations "
        "(PYTHON_CONFIGURE_OPTS=--enable-optimizations pyenv install VERSION)."
    )
