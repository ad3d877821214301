"""A node reports a removed file in its verdict and its log, also while it is idle."""

from pathlib import Path

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.health import HealthProblem
from kvgossip.replica.interface.results import Rejected
from kvgossip.runtime.disk import file_monitor
from kvgossip.runtime.health import assess
from tests.runtime.nodes import LoopbackNode, kv
from tests.waiting import until_async


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_monitor, "aligned_delay_s", lambda _: 0.01)


async def test_node_reports_a_moved_directory_until_it_is_back(tmp_path: Path) -> None:
    path = tmp_path / "data"
    node = LoopbackNode("one", data_dir=path)
    await node.start()
    try:
        away = path.rename(tmp_path / "away")
        await until_async(lambda: "data-file-lost" in node.lines.getvalue())
        assert HealthProblem.DISK_FAILED in assess(node).problems
        await until_async(lambda: HealthProblem.DISK_FAILED in node.replica.health_problems)
        result = await node.put(kv("a"), Value(b"1"))
        assert isinstance(result, Rejected)
        assert f"{path} was removed" in result.detail
        away.rename(path)
        await until_async(lambda: "data-files-intact" in node.lines.getvalue())
        await until_async(lambda: HealthProblem.DISK_FAILED not in assess(node).problems)
        await node.write("a", "2")
    finally:
        await node.stop()
