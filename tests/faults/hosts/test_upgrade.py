"""A cluster with certificates and accounts of its own is upgraded one host at a time."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.faults.virtual_hosts import Machine, machines
from tests.forked_process import PROGRAM
from tests.releases.release import LAST
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.faults


def test_a_secured_cluster_needs_no_step(tmp_path: Path) -> None:
    old_program = LAST.build(tmp_path).python("-m", "kvgossip")
    secret, accounts, token, tls = (tmp_path / name for name in ("secret", "accounts", "token", "tls"))
    secret.write_text("a secret that two machines share")
    with machines(tmp_path, ("n1", "n2", "app"), hosts="{0} n1\n{1} n2") as (*nodes, client):
        assert client.run("certs", str(tls), "n1", "n2").returncode == 0
        add = ("account", "add", "admin", "--write", "--operate", "--token", "--accounts", str(accounts))
        token.write_text(client.run(*add).stdout)

        def start(node: Machine, program: Sequence[str]) -> None:
            node.program, own = program, tls / node.host_name
            node.serve(
                *("--listen", "0.0.0.0:7700", "--seeds", "n1,n2", "--secret-file", str(secret)),
                *("--tls-cert", f"{own}.pem", "--tls-key", f"{own}.key", "--accounts", str(accounts)),
            )

        def succeed_at(node: Machine, *command: str) -> None:
            login = ("--ca-file", str(tls / "ca.pem"), "--token-file", str(token))
            result = client.run(*command, "--url", f"https://{node.host_name}:7700", *login)
            assert result.returncode == 0, result.stdout + result.stderr

        check = ("check", "--members", "2", "--wait", "5m")
        for node in nodes:
            start(node, old_program)
        for node in nodes:
            succeed_at(node, *check)
        for node in nodes:
            assert node.process is not None
            node.process.terminate()
            assert node.process.wait(DEADLINE_S) == 0
            start(node, PROGRAM)
            succeed_at(node, *check)
            succeed_at(node, "set", node.host_name, "1", "--replicas", "all")
            assert not node.events("peer-refused") + node.events("port-is-closed")
