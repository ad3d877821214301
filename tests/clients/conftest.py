"""Tests with third-party clients: curl, nginx, Node.js and requests. ``need("curl")`` requires one."""

from tests.faults.conftest import make_cluster

__all__ = ["make_cluster"]
