"""Session tokens, watch tokens and causal contexts work across versions."""

from pathlib import Path

import pytest

from tests.faults.calls import Client
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT
from tests.releases.visible_state import read_watch

pytestmark = pytest.mark.long


@pytest.mark.parametrize("is_from_old", [True, False])
def test_client_continues_on_a_node_of_another_version(
    released: Code, tmp_path: Path, is_from_old: bool
) -> None:
    (tmp_path / "secret").write_text("a secret for this test")
    with MixedCluster("tokens", tmp_path, tmp_path / "secret") as cluster:
        nodes = [cluster.add("old", released), cluster.add("new", CURRENT)]
        cluster.wait_converged()
        issuer, other = (Client(node) for node in (nodes if is_from_old else reversed(nodes)))

        response = issuer.call("PUT", "/v1/kv/seen", b"1", {"Kv-Session": "new"})
        session = {"Kv-Session": response.headers["kv-session"]}
        assert other.call("GET", "/v1/kv/seen", headers=session).body == b"1"
        _, token = read_watch(issuer)
        assert other.call("PUT", "/v1/kv/unseen", b"2").status == 201
        events, token = read_watch(other, token)
        assert [event["key"] for event in events] == ["unseen"]

        assert issuer.call("PUT", "/v1/mv/key", b"first").status == 201
        cluster.wait_converged()
        context = issuer.call("GET", "/v1/mv/key").headers["kv-context"]
        assert other.call("PUT", "/v1/mv/key", b"second", {"Kv-Context": context}).status == 204
        assert other.call("GET", "/v1/mv/key").body == b"second"
        issuer.close()
        other.close()
