"""The section "If a host is stolen" of docs/operations/security.md locks out a data directory."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvgossip.client.nodes.credentials_file import CredentialsFile
from tests.docs.console import ConsoleStep, Shell
from tests.docs.markdown import read, scripts, section
from tests.faults.command_lines import run, serve, start, succeed
from tests.faults.virtual_hosts import Machine, machines
from tests.forked_process import with_host_name
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

PREPARE, INSTALL, FORGET, REVIEW, REISSUE, FINISH = scripts(
    section(read("docs/operations/security.md"), "If a host is stolen")
)
SERVE = "kvgossip serve"
ADMIN_FILE = "kvgossip-data/default/security/admin.toml"
ADMIN = f"--credentials-file {ADMIN_FILE}"
APPLICATION = """
import kvgossip, sys
client = kvgossip.Client(credentials_file="app.toml")
for _ in sys.stdin:
    try:
        print(client.get("app/color"), flush=True)
    except Exception as error:
        print(type(error).__name__, flush=True)
"""


def shell_on(machine: Machine) -> Shell:
    environment = {**machine.environment, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    prefix = ["ip", "netns", "exec", machine.namespace, *with_host_name(machine.host_name)]
    return Shell(machine.directory, environment, prefix)


def follow(shell: Shell, script: str) -> None:
    """Each command must succeed at once, except the one that the section says to repeat."""
    for line in script.splitlines():
        if line.startswith("kvgossip forget"):
            shell.perform(ConsoleStep(line, ()))
        else:
            output = shell.run(f"{line} </dev/null\necho status $?")
            assert output.split()[-2:] == ["status", "0"], f"{line}\n{output}"


def test_stolen_first_host_is_locked_out_and_the_application_carries_on(tmp_path: Path) -> None:
    """The first host is the worst to lose: it is the others' seed, and has the only administrator's token."""
    with machines(tmp_path, ("n1", "n2", "n3", "app"), hosts="{0} n1\n{1} n2\n{2} n3") as (n1, n2, n3, app):
        succeed(n1, "kvgossip init")
        serve(n1, SERVE)
        nodes = {host.host_name: serve(host, succeed(n1, "kvgossip invite")) for host in (n2, n3)}
        until(lambda: run(n1, f"kvgossip check --members 3 --wait 10 {ADMIN}").returncode == 0, "agreed")
        succeed(n1, f"kvgossip account add app --write app/ --save-credentials app.toml {ADMIN}")
        succeed(n1, "kvgossip set app/color blue --replicas all --credentials-file app.toml")
        shutil.copy(n1.directory / "app.toml", app.directory)
        at_stolen = f"kvgossip get app/color --credentials-file app.toml --url https://{n1.address}:7700"
        assert succeed(app, at_stolen) == "blue"

        # The thief adds an administrator and a token, and has seen an open invitation.
        succeed(n1, f"kvgossip account add intruder --write --operate --save-credentials own.toml {ADMIN}")
        succeed(n1, f"kvgossip account token app --keep-old --save-credentials extra.toml {ADMIN}")
        invitation = succeed(n3, "kvgossip invite")

        with (
            subprocess.Popen(
                ["ip", "netns", "exec", app.namespace, sys.executable, "-c", APPLICATION],
                cwd=app.directory,
                env=app.environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            ) as application,
            shell_on(n2) as shell,
            shell_on(n3) as other_shell,
        ):

            def read_color() -> str:
                assert application.stdout is not None
                print(file=application.stdin, flush=True)
                return str(application.stdout.readline().strip())

            assert read_color() == "blue"
            follow(shell, PREPARE)
            shutil.copytree(n2.directory / "new", n3.directory / "new")
            for host, terminal in ((n2, shell), (n3, other_shell)):
                assert nodes[host.host_name].terminate() == 0
                follow(terminal, INSTALL)
                serve(host, SERVE)
            follow(shell, FORGET + REVIEW + REISSUE)
            shutil.copy(n2.directory / "app.toml", app.directory)
            follow(shell, FINISH)

            assert succeed(app, "kvgossip get app/color --credentials-file app.toml") == "blue"
            succeed(app, "kvgossip set app/color red --replicas all --credentials-file app.toml")
            until(lambda: read_color() == "red", "the running application has left the stolen node")

        impersonation = run(app, at_stolen)
        assert impersonation.returncode != 0
        assert "certificate" in impersonation.stderr

        def log_in(host: Machine, file: Path) -> subprocess.CompletedProcess[str]:
            """The thief trusts the new CA, so that only the token decides."""
            (n1.directory / "token").write_text(CredentialsFile.read(file).token)
            flags = f"--url https://{host.address}:7700 --ca-file {n2.directory}/app.toml --token-file token"
            return run(n1, f"kvgossip get app/color {flags}")

        for host in (n2, n3):
            assert log_in(host, n2.directory / "app.toml").stdout == "red"
            for name in (ADMIN_FILE, "app.toml", "own.toml", "extra.toml"):
                login = log_in(host, n1.directory / name)
                assert login.returncode != 0
                assert "token" in login.stderr

        thief = start(n1, f"{SERVE} --seeds n2,n3")
        until(lambda: re.search("secret-differs|peer-refused", thief.output), "the stolen node is refused")
        assert "converged: both nodes" in succeed(n2, f"kvgossip check --members 2 {ADMIN}")
        for host in (n2, n3):
            succeed(n2, f"kvgossip status --url https://{host.address}:7700 {ADMIN}")
        start(n1, f"{invitation} --data-dir second").wait_for("revoked")
