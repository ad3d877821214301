"""A secure cluster is upgraded one host at a time."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.faults.command_lines import run, start
from tests.faults.virtual_hosts import Machine, machines
from tests.forked_process import PROGRAM
from tests.releases.release import LAST
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.root]


def test_a_secured_cluster_needs_no_step(tmp_path: Path) -> None:
    old_program = LAST.build(tmp_path).python("-m", "kvgossip")
    secret, accounts, token, tls = (tmp_path / name for name in ("secret", "accounts", "token", "tls"))
    secret.write_text("a secret that two machines share")
    with machines(tmp_path, ("n1", "n2", "app"), hosts="{0} n1\n{1} n2") as (*nodes, client):
        assert client.run("certs", str(tls), "n1", "n2").returncode == 0
        add = ("account", "add", "admin", "--write", "--operate", "--token", "--accounts", str(accounts))
        token.write_text(client.run(*add).stdout)

        def serve(node: Machine, program: Sequence[str]) -> None:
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
            serve(node, old_program)
        for node in nodes:
            succeed_at(node, *check)
        for node in nodes:
            assert node.process is not None
            node.process.terminate()
            assert node.process.wait(DEADLINE_S) == 0
            serve(node, PROGRAM)
            succeed_at(node, *check)
            succeed_at(node, "set", node.host_name, "1", "--replicas", "all")
            assert not node.events("peer-refused") + node.events("port-is-closed")


def test_a_cluster_from_init_needs_no_step(tmp_path: Path) -> None:
    """The branch is behind NAT, and its unit still has the invitation and the zone."""
    old_program = LAST.build(tmp_path).python("-m", "kvgossip")
    names, inside = ("office", "depot", "shop"), ("", "", "192.168.1.10")
    with machines(tmp_path, names, inside=inside, forwards=False) as hosts:
        office = hosts[0]
        admin = f"--credentials-file {office.directory}/kvgossip-data/default/security/admin.toml"

        def succeed(host: Machine, line: str) -> str:
            result = run(host, line)
            assert result.returncode == 0, result.stdout + result.stderr
            return result.stdout.strip()

        for host in hosts:
            host.program = old_program
        succeed(office, "kvgossip init")
        lines, nodes = [], []
        for host in hosts:
            command = succeed(office, "kvgossip invite") if lines else "kvgossip serve"
            lines.append(f"{command} --zone {host.host_name}")
            nodes.append(start(host, lines[-1]))
            nodes[-1].wait_for("is ready")
        check = f"kvgossip check --members 3 --wait 5m {admin}"
        succeed(office, check)
        succeed(office, f"kvgossip account add app --write app/ --save-credentials app.toml {admin}")
        for host, node, line in reversed([*zip(hosts, nodes, lines, strict=True)]):
            assert node.terminate() == 0
            host.program = PROGRAM
            start(host, line).wait_for("is ready")
            succeed(office, check)
            for writer in hosts:
                write = f"kvgossip set app/{host.host_name} 1 --replicas 2"
                succeed(writer, f"{write} --credentials-file {office.directory}/app.toml")
        assert succeed(office, f"kvgossip list {admin}").split() == sorted(f"app/{name}" for name in names)
        succeed(office, check)
