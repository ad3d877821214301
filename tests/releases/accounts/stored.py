"""The replicated accounts that a release stores, and the checks that later versions must pass.

They have a cluster of their own, because opting in makes every request need an account. Of its two data
directories, ``STALE`` is from a node that left before any revocation. ``REVOKER`` then made the revocations,
restarted halfway through, and crashed, so the last ones are only in its WAL. The accounts file still lists
every revoked credential and permission.
"""

import json
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from kvgossip.lab.local_cluster import NodeProcess
from tests.convergence import Convergence, differing_at
from tests.faults.calls import Client
from tests.releases.nodes import Code, MixedCluster, stop
from tests.security.accounts import basic, password, token, write_accounts
from tests.waiting import DEADLINE_S, until

CLUSTER = "accounts"
REVOKER, STALE = "accounts-revoker", "accounts-stale"
FILE = "accounts.txt"
TOKENS = "accounts-tokens.json"
"""The tokens that the release generated, by account name."""
ARCHIVED = (REVOKER, STALE, FILE, TOKENS)

REVOKED = (
    "Bearer removed",
    "Bearer rotated",
    "Bearer recreated",
    "Bearer removed-last",
    basic("ada", "old password"),
)
"""The ``Authorization`` headers that were valid until the revocations."""


def ask(
    node: NodeProcess, method: str, target: str, secret: str = "admin", body: object = None
) -> tuple[int, Any]:
    """Send a request with a token, and return the status and the JSON of the response."""
    client = Client(node, DEADLINE_S)
    try:
        encoded = None if body is None else json.dumps(body).encode()
        response = client.call(method, target, encoded, {"Authorization": f"Bearer {secret}"})
    finally:
        client.close()
    return response.status, json.loads(response.body or "{}")


def login_status(node: NodeProcess, authorization: str | None) -> int:
    client = Client(node, DEADLINE_S)
    try:
        headers = {"Authorization": authorization} if authorization else {}
        return client.call("GET", "/v1/account", None, headers).status
    finally:
        client.close()


def wait_converged(nodes: list[NodeProcess]) -> None:
    """Like ``MixedCluster.wait_converged``, as an administrator."""

    def has_converged(node: NodeProcess) -> bool:
        members = ask(node, "GET", "/v1/cluster/members")[1].get("members", ())
        alive = [member for member in members if member["state"] == "alive"]
        return len(alive) == len(nodes) and ask(node, "GET", "/v1/cluster/check")[1]["converged"]

    for node in nodes:
        node.wait_ready(DEADLINE_S)
    explain = partial(differing_at, [node.api for node in nodes], token="admin")
    until(lambda: Convergence(all(map(has_converged, nodes)), explain), "all nodes agree")


def write_replicated_accounts(code: Code, directory: Path, peers: tuple[str, str]) -> None:
    """Let a release write the files of ``ARCHIVED`` below ``directory``, which has the file ``secret``."""
    file = write_accounts(
        directory / FILE,
        admin=[token("admin"), "write", "operate"],
        ada=[password("old password"), "write app/"],
        narrowed=[token("narrowed"), "write app/", "write billing/"],
        **{name: [token(name), "write app/"] for name in ("removed", "rotated", "recreated", "removed-last")},
    )
    file.write_text(file.read_text() + "replicate\n")
    flags = ("--accounts", str(file))
    with MixedCluster(CLUSTER, directory, directory / "secret") as cluster:
        revoker = cluster.add(REVOKER, code, peer=peers[0], flags=flags)
        revoker.wait_ready(DEADLINE_S)
        until(lambda: ask(revoker, "GET", "/v1/accounts")[1]["mode"] == "cluster", "the node has opted in")
        stale = cluster.add(STALE, code, peer=peers[1])
        wait_converged(cluster.nodes)
        assert [login_status(stale, header) for header in REVOKED] == [200] * len(REVOKED)
        stop(stale)

        def change(method: str, name: str, body: object = None) -> Any:
            status, result = ask(revoker, method, f"/v1/accounts/{name}?max-wait=0", body=body)
            assert status == 202, result
            return result["token"]

        tokens = {"rotated": change("PATCH", "rotated", {"token": True})}
        change("DELETE", "removed")
        change("DELETE", "recreated")
        tokens["recreated"] = change("PUT", "recreated", {"grant": ["read app/"], "token": True})
        change("PATCH", "ada", {"password": "new password"})
        stop(revoker)
        cluster.start(revoker, code, flags)
        revoker.wait_ready(DEADLINE_S)
        change("DELETE", "removed-last")
        change("PATCH", "narrowed", {"revoke": ["write billing/"]})
        tokens["added"] = change("PUT", "added", {"grant": ["observe"], "token": True})
        check_replicated_accounts(revoker, tokens)
    (directory / TOKENS).write_text(json.dumps(tokens))


def check_replicated_accounts(node: NodeProcess, tokens: Mapping[str, str]) -> None:
    """Assert that a node enforces every revocation, and accepts the remaining credentials."""
    assert login_status(node, basic("ada", "new password")) == 200
    assert [login_status(node, header) for header in (None, *REVOKED)] == [401] * (1 + len(REVOKED))
    for name, secret in {**tokens, "narrowed": "narrowed"}.items():
        assert ask(node, "GET", "/v1/account", secret)[1]["name"] == name
    writes = [ask(node, "PUT", f"/v1/kv/{prefix}/a", "narrowed", 1)[0] for prefix in ("app", "billing")]
    assert writes in ([201, 403], [204, 403])
    listed = ask(node, "GET", "/v1/accounts")[1]
    assert listed["mode"] == "cluster"
    assert {
        account["name"]: (account["passwords"], account["tokens"], account["rights"])
        for account in listed["accounts"]
        if account["is_replicated"] and account["name"] != "admin"
    } == {
        "ada": (1, 0, ["write app/"]),
        "added": (0, 1, ["observe"]),
        "narrowed": (0, 1, ["write app/"]),
        "recreated": (0, 1, ["read app/"]),
        "rotated": (0, 1, ["write app/"]),
    }
