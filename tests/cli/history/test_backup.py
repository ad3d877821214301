"""A backup includes the history, and ``restore --into`` brings it back."""

from pathlib import Path

from kvgossip import Client
from kvgossip.terminal.exit_code import ExitCode
from tests.api.fake_authenticator import request_as, trusting_node
from tests.api.server import disk_node, serving, url_of
from tests.cli.commands import RunWithOutput


def test_a_restored_node_has_the_versions_authors_and_policies(tmp_path: Path, run: RunWithOutput) -> None:
    backup, data_dir = tmp_path / "backup", tmp_path / "data"
    with serving(trusting_node()) as server:
        request_as(server, "operate", "PUT", "/v1/history/kv?prefix=c/&keep=30d&versions=7")
        request_as(server, "write", "PUT", "/v1/kv/c/a", b"old", Content_Type="text/plain")
        request_as(server, "write c/", "PUT", "/v1/kv/c/a", b"new", Content_Type="text/plain")
        request_as(server, "write", "DELETE", "/v1/kv/c/a")
        targets = ("/v1/history", "/v1/history/kv/c/a")
        before = [request_as(server, "read", "GET", target).json() for target in targets]
        backup.write_bytes(request_as(server, "operate,read", "GET", "/v1/backup").body)
    assert run("restore", str(backup), "--into", str(data_dir), "--new-cluster", "copy")[0] == ExitCode.OK
    with (
        serving(disk_node(data_dir, cluster="copy")) as server,
        Client(url_of(server)) as kv,
    ):
        assert [server.get(target).json() for target in targets] == before
        assert [(item.prefix, item.versions) for item in kv.history.policies()] == [("c/", 7)]
        versions = kv.history.versions("c/a")
        assert [item.value for item in versions] == [None, "new", "old"]
        assert all(item.account and item.node == "n1" for item in versions)
        kv.history.revert("c/a", versions[-1])
        assert kv.get("c/a") == "old"
        assert len(kv.history.versions("c/a")) == 4, "the policy is still in effect"
