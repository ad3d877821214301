"""The modules here import rocksdict, so each is skipped as a whole where it is not expected."""

import pytest

from tests.rocksdb import EXPECTS_ROCKSDICT, NO_ROCKSDICT


def pytest_make_collect_report(collector: pytest.Collector) -> pytest.CollectReport | None:
    if EXPECTS_ROCKSDICT or not isinstance(collector, pytest.Module):
        return None
    reason = f"whole modules of tests/store/rocks, because {NO_ROCKSDICT}"
    return pytest.CollectReport(collector.nodeid, "skipped", (str(collector.path), 1, reason), [])
