"""Session tokens, watch tokens and causal contexts work across versions."""

from contextlib import closing

import pytest

from tests.faults.calls import Client
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT
from tests.releases.visible_state import read_watch

pytestmark = pytest.mark.slow


def test_client_continues_on_a_node_of_another_version(released: Code, cluster: MixedCluster) -> None:
    old, new = cluster.add("old", released), cluster.add("new", CURRENT)
    for first, second in ((old, new), (new, old)):
        cluster.wait_converged()
        with closing(Client(first)) as issuer, closing(Client(second)) as other:
            check_tokens(cluster, issuer, other, f"from-{first.name}")


def check_tokens(cluster: MixedCluster, issuer: Client, other: Client, prefix: str) -> None:
    response = issuer.call("PUT", f"/v1/kv/{prefix}/seen", b"1", {"Kv-Session": "new"})
    session = {"Kv-Session": response.headers["kv-session"]}
    assert other.call("GET", f"/v1/kv/{prefix}/seen", headers=session).body == b"1"
    _, token = read_watch(issuer)
    assert other.call("PUT", f"/v1/kv/{prefix}/unseen", b"2").status == 201
    events, token = read_watch(other, token)
    assert [event["key"] for event in events] == [f"{prefix}/unseen"]

    target = f"/v1/mv/{prefix}/key"
    assert issuer.call("PUT", target, b"first").status == 201
    cluster.wait_converged()
    context = issuer.call("GET", target).headers["kv-context"]
    assert other.call("PUT", target, b"second", {"Kv-Context": context}).status == 204
    assert other.call("GET", target).body == b"second"
