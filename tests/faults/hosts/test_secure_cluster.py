"""The six commands of docs/operations/security.md give three hosts a cluster that admits nobody else."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.console import output_matches, parse_steps
from tests.docs.markdown import read, scripts, section
from tests.faults.command_lines import run, serve, start, succeed
from tests.faults.conftest import need
from tests.faults.virtual_hosts import Machine, machines
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

PAGE = read("docs/operations/security.md")
SIX = [line.partition("#")[0].strip(" &") for line in scripts(PAGE)[0].splitlines()]
CONNECTING = section(PAGE, "Connecting as the administrator or an application")
EXPORT, CHECK, ADD = parse_steps(CONNECTING)
SET, GET = scripts(CONNECTING)[0].splitlines()
LISTENING_PORTS = """
for table in ("tcp", "tcp6", "udp", "udp6"):
    for line in list(open(f"/proc/net/{table}"))[1:]:
        _, local, _, state, *_ = line.split()
        if state == ("0A" if "tcp" in table else "07"):
            print(int(local.partition(":")[2], 16))
"""


def on(machine: Machine, *command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["ip", "netns", "exec", machine.namespace, *command],
        cwd=machine.directory,
        env=machine.environment,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def test_six_commands_form_a_cluster_that_serves_an_application_and_no_stranger(tmp_path: Path) -> None:
    """Only the nodes can resolve each other's names. The third is invited by the second, without a token."""
    need("curl")
    names = ("n1", "n2", "n3", "app", "stranger")
    with machines(tmp_path, names, hosts="{0} n1\n{1} n2\n{2} n3") as (n1, n2, n3, app, stranger):
        Path("/etc/netns", app.namespace, "hosts").write_text("127.0.0.1 localhost\n")
        assert len(SIX) == 6
        init, serve_line, *joins = SIX
        export = succeed(n1, init).strip()
        assert export == EXPORT.command.replace("$PWD", str(n1.directory))
        nodes = [serve(n1, serve_line)]
        for inviter, newcomer, invite, join in ((n1, n2, *joins[:2]), (n2, n3, *joins[2:])):
            printed = succeed(inviter, invite).strip()
            assert output_matches((join.replace("TEXT", "…"),), printed)
            nodes.append(serve(newcomer, printed))
            assert f"with: {serve_line}\n" in nodes[-1].output

        admin = f"--credentials-file {export.partition('=')[2]}"

        def wait_converged() -> None:
            until(
                lambda: output_matches(CHECK.expected, run(n1, f"{CHECK.command} {admin}").stdout), "agreed"
            )

        wait_converged()
        assert '"unencrypted_links": []' in succeed(n1, f"kvgossip status -o json {admin}")
        assert output_matches(ADD.expected, succeed(n1, f"{ADD.command} {admin}"))
        shutil.copy(n1.directory / "app.toml", app.directory)
        succeed(app, f"{SET} --replicas all")
        assert run(app, SET.replace("app/", "other/")).returncode != 0

        for machine, node in zip((n1, n2, n3), nodes, strict=True):
            assert not re.search(r'"level": "(warning|error)".*(accounts|secret|certificate)', node.output)
            assert node.terminate() == 0
            assert on(app, "sh", "-c", GET.replace("python3", sys.executable)).stdout == "blue\n"
            serve(machine, serve_line)
            wait_converged()
        for machine in (n1, n2, n3):
            machine.kill()
        for machine in (n1, n2, n3):
            start(machine, serve_line)
        wait_converged()
        for machine in (n1, n2, n3):
            url = f"--url https://{machine.address}:7700"
            assert succeed(app, f"kvgossip get app/color --credentials-file app.toml {url}") == "blue"

        for machine in (n1, n2, n3):
            ports = set(on(machine, sys.executable, "-c", LISTENING_PORTS).stdout.split())
            assert ports == {"7700", "7701"}
            curl = ("curl", "--noproxy", "*", "-sk", "-o", "/dev/null", "-w", "%{http_code} ")
            for path in ("v1/kv/app/color", "v1/backup", "v1/status", "metrics"):
                urls = [
                    f"{scheme}://{machine.address}:{port}/{path}"
                    for port in sorted(ports)
                    for scheme in ("http", "https")
                ]
                statuses = [on(stranger, *curl, url).stdout.strip() for url in urls]
                assert statuses[1] == "401"
                assert not {status[0] for status in statuses} & {"2", "3"}, statuses
        succeed(stranger, "kvgossip init --data-dir secured")
        for flags in ("--data-dir open --open-peers", "--data-dir secured"):
            intruder = start(stranger, f"kvgossip serve --seeds n1,n2,n3 {flags}")
            until(
                lambda log=intruder: re.search("peer-refused|secret-differs|peer-without-tls", log.output),
                "refused",
            )
            assert "member-joined" not in intruder.output
        wait_converged()
