"""History waits until every member can store it, and older releases refuse the directory afterwards."""

import pytest

from kvgossip import Client, Conflict
from tests.releases.nodes import DEADLINE_S, MixedCluster
from tests.releases.release import LAST, PRESENT

pytestmark = pytest.mark.long


def test_history_is_refused_beside_an_old_node_and_keeps_that_release_out_once_it_is_on(shared, tmp_path):
    released = LAST.build(shared)
    (tmp_path / "secret").write_text("a secret for this test")
    with MixedCluster("history", tmp_path, tmp_path / "secret") as cluster:
        old, new = cluster.add("laggard", released), cluster.add("new", PRESENT)
        cluster.wait_converged()
        with Client(new.url) as kv:
            kv.set("config/a", "1")
            with pytest.raises(Conflict, match="laggard"):
                kv.history.enable("config/", keep="1d")
            cluster.stop(old)
            cluster.start(old, PRESENT)
            cluster.wait_converged()
            kv.history.enable("config/", keep="1d")
            kv.set("config/a", "2")
        cluster.wait_converged()

        cluster.stop(old)
        cluster.start(old, released)
        assert old.process.wait(DEADLINE_S) != 0
        assert "has disk format 6" in old.log.read_text()

        cluster.stop(new)
        cluster.start(old, PRESENT)
        old.wait_ready(DEADLINE_S)
        with Client(old.url) as kv:
            assert [version.body for version in kv.history.versions("config/a")] == [b"2", b"1"]
