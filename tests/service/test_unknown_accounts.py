"""An account that only another node has can be removed from here, and a misspelled name cannot."""

from pathlib import Path

import pytest

from tests.security.accounts import token
from tests.service.account_cluster import AccountCluster, call, login_statuses, wait_replicating
from tests.waiting import until

pytestmark = pytest.mark.slow


def test_an_account_in_the_file_of_another_node_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with AccountCluster(tmp_path) as cluster:
        (first,) = cluster.replicating(1)
        second = cluster.start("n1", first, accounts=cluster.file("n1", gone=[token("gone"), "write"]))
        wait_replicating(first, second)
        assert login_statuses("gone", first, second) == [401, 200]
        refusal = call(first, "PATCH", "/v1/accounts/gone?max-wait=0", {"token": True})
        assert refusal.status == 404
        assert "n1 may have it" in refusal.json()["detail"]

        with monkeypatch.context() as patch:
            patch.setattr("kvgossip.service.unknown_accounts.SETTLE_S", 0)
            removal = call(first, "DELETE", "/v1/accounts/gone?max-wait=30")
        assert (removal.status, removal.json()["possible_holders"]) == (200, ["n1"])
        assert login_statuses("gone", first, second) == [401, 401]

        def has_agreed() -> bool:
            problem = call(first, "PATCH", "/v1/accounts/typo?max-wait=0", {"wait": True}).json()
            return "may have it" not in problem["detail"]

        until(has_agreed, "the first node has the new digest")
        assert call(first, "DELETE", "/v1/accounts/typo?max-wait=30").status == 404
        assert "typo" not in first.node.accounts.ledger
