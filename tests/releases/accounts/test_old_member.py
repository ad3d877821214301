"""A member of 0.5.0 blocks opting in, is named by a revocation, and passes the replicated accounts on."""

from pathlib import Path

import pytest

from tests.faults.calls import call
from tests.releases.accounts.stored import ask
from tests.releases.nodes import MixedCluster, stop
from tests.releases.release import CURRENT, FIFTH
from tests.security.accounts import token, write_accounts
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.long


def test_a_member_without_replicated_accounts(shared: Path, tmp_path: Path) -> None:
    released = FIFTH.build(shared)
    secret = tmp_path / "secret"
    secret.write_text("the secret of this cluster\n")
    file = write_accounts(
        tmp_path / "accounts", admin=[token("admin"), "write", "operate"], app=[token("app")]
    )
    with MixedCluster("accounts", tmp_path, secret) as cluster:
        first = cluster.add("first", CURRENT, flags=("--accounts", str(file)))
        old = cluster.add("old", released)
        for node in (first, old):
            node.wait_ready(DEADLINE_S)
        until(lambda: len(ask(first, "GET", "/v1/cluster/members")[1]["members"]) == 2, "they have met")
        file.write_text(file.read_text() + "replicate\n")
        until(
            lambda: "old runs kvgossip 0.5.0" in str(ask(first, "GET", "/v1/accounts")[1]["problem"]),
            "the old member blocks opting in",
        )
        assert ask(first, "DELETE", "/v1/accounts/app")[0] == 409

        stop(old)
        until(lambda: ask(first, "POST", "/v1/cluster/forget/old")[0] < 300, "it is forgotten")
        until(lambda: ask(first, "GET", "/v1/accounts")[1]["mode"] == "cluster", "the node has opted in")
        cluster.nodes.remove(old)
        late = cluster.add("late", released)
        late.wait_ready(DEADLINE_S)
        until(lambda: "late" in str(ask(first, "GET", "/v1/cluster/members")), "it has joined")
        status, result = ask(first, "DELETE", "/v1/accounts/app")
        (member,) = result["unconfirmed"]
        assert (status, member["name"]) == (202, "late")
        assert member["reason"].startswith("runs kvgossip 0.5.0")

        until(lambda: ask(first, "GET", "/v1/cluster/check")[1]["converged"], "it has all rows")
        assert b"sha256" not in call(late, "GET", "/v1/keys").body
        stop(first)
        cluster.nodes.remove(first)
        local = write_accounts(tmp_path / "local", rescue=[token("rescue"), "operate"], app=[token("app")])
        new = cluster.add("new", CURRENT, flags=("--accounts", str(local)))
        until(lambda: '"account-edited"' in new.log.read_text(), "the rows arrive through the old member")

        def listed() -> list[str]:
            return [each["name"] for each in ask(new, "GET", "/v1/accounts", "rescue")[1].get("accounts", ())]

        until(lambda: listed() == ["admin", "rescue"], "the removal has arrived too")
        # The old member cannot vouch for its copy, so the new node stays suspended.
        assert [ask(new, "GET", "/v1/account", name)[0] for name in ("app", "admin")] == [503, 503]
