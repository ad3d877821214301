"""docker/systemd: the unit runs under a real systemd, installed as docs/operations/running.md says."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.docs.console import output_matches, parse_steps
from tests.docs.markdown import read, scripts, section
from tests.faults.systemd_host import SystemdHost, booted, connect
from tests.waiting import DEADLINE_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.xdist_group("systemd"),
]  # the machines start once

PAGE = section(read("docs/operations/running.md"), "Running under systemd")
PROGRAM, FOUND, JOIN, NODE, REPAIR = scripts(PAGE)
FILES, START = scripts(section(read("docs/operations/security.md"), "Supplying your own credentials"))
(CHECK,) = parse_steps(PAGE)
OWN_CHECK = START.splitlines()[-1].replace("5m", "10s")
CHECKOUT = "/checkout"
JOURNAL = "journalctl --unit=kvgossip --output=cat --no-pager"
MAIN_PID = "systemctl show kvgossip --property=MainPID --value"
CREDENTIALS = "/run/credentials/kvgossip.service"
COPIES = "/run/kvgossip-reload"


@pytest.fixture(scope="module")
def machines() -> Iterator[list[SystemdHost]]:
    """Three machines that run a node each, with the operator's own credentials."""
    with ExitStack() as running:
        cluster_hosts = [running.enter_context(booted(name)) for name in ("n1", "n2", "n3")]
        connect(cluster_hosts)
        first, *others = cluster_hosts
        first.check_output(PROGRAM, directory=CHECKOUT, is_online=True)
        first.check_output(FILES, directory=CHECKOUT)
        for machine in others:
            install(first, machine)
            copy(first, machine, *(f"{CHECKOUT}/{name}" for name in ("secret", "accounts", "tls")))
        others[-1].check_output("sed -i 's/ AF_NETLINK//' /etc/systemd/system/kvgossip.service")
        for machine in cluster_hosts:
            machine.check_output(NODE, directory=CHECKOUT)
        yield cluster_hosts


def install(source: SystemdHost, target: SystemdHost) -> None:
    """Run the page's first step, but copy what pip has installed."""
    copy(source, target, "/opt/kvgossip")
    target.check_output(PROGRAM.partition("\n")[2], directory=CHECKOUT)


def copy(source: SystemdHost, target: SystemdHost, *paths: str) -> None:
    """Copy files and folders to the same places on another machine."""
    with subprocess.Popen(
        source.command(f"tar --create --absolute-names {' '.join(paths)}"), stdout=subprocess.PIPE
    ) as packing:
        unpack = target.command("tar --extract --absolute-names")
        subprocess.run(unpack, stdin=packing.stdout, check=True, timeout=DEADLINE_S)
    assert packing.returncode == 0


def wait_converged(machines: list[SystemdHost]) -> None:
    """Wait until the manual's check succeeds. It runs where the files were made."""

    def has_converged() -> bool:
        return output_matches(CHECK.expected, machines[0].run(OWN_CHECK, directory=CHECKOUT).stdout)

    until(has_converged, str(CHECK.expected), pause_s=0.5)


def state(machine: SystemdHost) -> dict[str, str]:
    """Return the service's properties from systemd."""
    output = machine.check_output(
        "systemctl show kvgossip --property=ActiveState,SubState,NRestarts,ExecMainStatus"
    )
    return dict(line.split("=", 1) for line in output.splitlines())


def test_init_and_invitations_form_a_cluster_that_survives_restarts(machines: list[SystemdHost]) -> None:
    with ExitStack() as running:
        first, *others = hosts = [running.enter_context(booted(name)) for name in ("m1", "m2", "m3")]
        connect(hosts)
        for machine in hosts:
            install(machines[0], machine)
        *found, invite = FOUND.strip().splitlines()
        first.check_output("\n".join(found))
        for inviter, machine in zip(hosts, others, strict=False):
            # On a busy machine, the node may need longer to start than ``invite`` waits.
            until(
                lambda inviter=inviter: " is ready" in inviter.check_output(JOURNAL), "the inviter is ready"
            )
            invitation = inviter.check_output(f"{invite} 2> /dev/null").split()[-1]
            machine.check_output(JOIN.replace("…", invitation))
        for _ in range(2):
            until(lambda: output_matches(CHECK.expected, first.run(CHECK.command).stdout), "they converge")
            for machine in hosts:
                assert '"level": "error"' not in machine.check_output(JOURNAL)
                assert state(machine)["NRestarts"] == "0"
                machine.check_output("systemctl restart kvgossip")


def test_documented_commands_form_a_cluster(machines: list[SystemdHost]) -> None:
    """The unit of the third machine forbids netlink, as those of earlier releases do."""
    wait_converged(machines)
    first = machines[0]
    flags = f"--ca-file {CHECKOUT}/tls/ca.pem --token-file {CHECKOUT}/token"
    until(  # empty nodes have equal roots even while they are still asking their seeds for data
        lambda: first.run(f"kvgossip status --url https://n1:7700 {flags}").returncode == 0, "n1 is ready"
    )
    first.check_output(f"kvgossip set color blue --url https://n1:7700 {flags}")
    until(
        lambda: first.run(f"kvgossip get color --url https://n3:7700 {flags}").stdout.strip() == "blue",
        "the third machine has it",
    )
    for machine in machines:
        log = machine.check_output(JOURNAL)
        assert '"level": "error"' not in log
        assert '"level": "critical"' not in log
        assert state(machine)["NRestarts"] == "0", log


def test_changed_accounts_and_certificates_take_effect_without_a_restart(machines: list[SystemdHost]) -> None:
    first = machines[0]
    wait_converged(machines)
    pid = first.check_output(MAIN_PID)

    def request(token: str) -> str:
        command = rf"""printf 'GET /v1/kv/absent HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n' |
            openssl s_client -quiet -connect 127.0.0.1:7700"""
        return first.run(command).stdout

    def serves_the_installed_certificate() -> bool:
        served = first.check_output("openssl s_client -connect 127.0.0.1:7700 2> /dev/null | openssl x509")
        return served == first.check_output("openssl x509 -in /etc/kvgossip/tls.pem")

    accounts = "--accounts /etc/kvgossip/accounts"
    token = first.check_output(f"kvgossip account add app --read --token {accounts} 2> /dev/null").strip()
    until(lambda: " 404 Not Found" in request(token), "the node accepts the new token")
    first.check_output("systemctl daemon-reload && systemctl kill --signal=KILL kvgossip-reload")
    first.check_output(f"kvgossip account remove app {accounts}")
    first.check_output(
        "kvgossip certs tls --renew n1 && ! cmp -s tls/n1.pem /etc/kvgossip/tls.pem || exit\n"
        "cp tls/n1.pem /etc/kvgossip/tls.pem && install -m 0600 tls/n1.key /etc/kvgossip/tls.key",
        directory=CHECKOUT,
    )
    until(lambda: " 401 Unauthorized" in request(token), "the node rejects the revoked token")
    until(serves_the_installed_certificate, "the node serves the renewed certificate")
    assert first.check_output(MAIN_PID) == pid


def test_only_the_node_reads_its_credentials_and_it_cannot_change_them(machines: list[SystemdHost]) -> None:
    first = machines[0]
    wait_converged(machines)
    pid = first.check_output(MAIN_PID).strip()
    status = dict(line.split(":", 1) for line in first.check_output(f"cat /proc/{pid}/status").splitlines())
    uid, gid = int(status["Uid"].split()[0]), int(status["Gid"].split()[0])
    assert 0 not in (uid, gid)
    assert int(status["CapEff"], 16) == 0
    as_node = f"nsenter --target {pid} --mount setpriv --reuid={uid} --regid={gid} --clear-groups"
    as_other = "setpriv --reuid=65534 --regid=65534 --clear-groups"
    assert first.run(f"{as_node} test -w {CREDENTIALS}").returncode == 1
    for name in ("secret", "accounts", "tls.key"):
        first.check_output(f"{as_node} test -r {CREDENTIALS}/{name} -a ! -w {CREDENTIALS}/{name}")
        for directory in ("/etc/kvgossip", CREDENTIALS, f"{COPIES}/files", f"/proc/{pid}/root{CREDENTIALS}"):
            assert "Permission denied" in first.run(f"{as_other} cat {directory}/{name}").stdout


def test_the_unit_allows_lua_scripts(machines: list[SystemdHost]) -> None:
    first = machines[0]
    first.check_output(
        "echo KVGOSSIP_REDIS_LISTEN=:6379 >> /etc/kvgossip/kvgossip.env && systemctl restart kvgossip"
    )
    wait_converged(machines)
    command = r"""printf 'AUTH %s\r\nEVAL return(6*7) 0\r\nQUIT\r\n' "$(cat token)" |
        openssl s_client -quiet -connect 127.0.0.1:6379"""
    assert ":42" in first.run(command, directory=CHECKOUT).stdout.split()


def test_node_resumes_after_the_documented_maintenance_commands(machines: list[SystemdHost]) -> None:
    second = machines[1]
    wait_converged(machines)
    assert "repair" in REPAIR
    second.check_output(REPAIR)
    wait_converged(machines)
    log = second.check_output(f"{JOURNAL} --grep=node-started")
    assert '"generation": 2' in log.splitlines()[-1]
    assert second.check_output("stat --format=%U:%a /var/lib/private/kvgossip").strip() == "kvgossip:700"


def test_service_restarts_until_a_missing_file_appears(machines: list[SystemdHost]) -> None:
    second = machines[1]
    second.check_output("mv /etc/kvgossip/accounts /tmp/accounts && systemctl restart kvgossip || true")
    until(lambda: state(second)["NRestarts"] not in ("0", "1"), "systemd tries again and again")
    second.check_output("mv /tmp/accounts /etc/kvgossip/accounts")
    wait_converged(machines)


def test_service_does_not_restart_after_an_invalid_setting(machines: list[SystemdHost]) -> None:
    second = machines[1]
    second.check_output(
        "echo KVGOSSIP_LISTENS=:1 >> /etc/kvgossip/kvgossip.env && systemctl restart kvgossip || true"
    )
    until(lambda: state(second)["ActiveState"] == "failed", "systemd gives up")
    assert state(second) | {"ExecMainStatus": "2", "NRestarts": "0"} == state(second)
    until(lambda: second.run(f"test -e {COPIES}").returncode == 1, "no copies outlive the node")
    assert "KVGOSSIP_LISTENS" in second.check_output(JOURNAL).splitlines()[-1]
    second.check_output("sed -i /LISTENS/d /etc/kvgossip/kvgossip.env && systemctl start kvgossip")
    wait_converged(machines)
