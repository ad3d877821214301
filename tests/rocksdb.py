"""Skips the tests that need RocksDB on a Python for which rocksdict has no wheel.

On any other Python, nothing is skipped, so a missing rocksdict fails. A test is never skipped for the
product's own error either, because that would hide an in-memory node that asks for RocksDB by mistake.

A fixture or helper that uses a data directory calls ``require_rocksdict``. A test that does so without one
is marked ``needs_rocksdict``. Imports that load rocksdict go under ``if EXPECTS_ROCKSDICT``.
"""

import sys
from importlib.util import find_spec

import pytest

EXPECTS_ROCKSDICT = sys.version_info < (3, 15) or find_spec("rocksdict") is not None
NO_ROCKSDICT = "data directories need rocksdict, which has no wheel for this Python (use Python 3.14)"

needs_rocksdict = pytest.mark.skipif(not EXPECTS_ROCKSDICT, reason=NO_ROCKSDICT)


def require_rocksdict() -> None:
    if not EXPECTS_ROCKSDICT:
        pytest.skip(NO_ROCKSDICT)
