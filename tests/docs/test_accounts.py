"""The procedures in docs/operations/security.md and docs/operations/accounts.md run as written."""

import re
import stat
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.security.auth import accounts_file, authenticator, password_verifier
from kvgossip.security.auth import password_verifier as login_throttle
from kvgossip.security.auth.accounts_file import parse_accounts
from tests.docs.console import ConsoleStep, Shell, output_matches, parse_steps
from tests.docs.markdown import blocks, read, rows, scripts, section
from tests.docs.nodes import has_curl, run_section, shell

SECURITY = read("docs/operations/security.md")
PAGE = read("docs/operations/accounts.md")
FILE_SECTION = section(PAGE, "The accounts file")
FILES, START = scripts(section(SECURITY, "Supplying your own credentials"))
EXPORT, *OPT_IN, ADD, ROTATE, REMOVE = parse_steps(section(SECURITY, "Accounts"))


class Hosts:
    """The page's hosts as processes on loopback. The shell runs on ``n1``."""

    def __init__(self, terminal: Shell, count: int) -> None:
        self.terminal = terminal
        names, addresses = [f"n{index + 1}" for index in range(count)], free_addresses(2 * count)
        self.apis = dict(zip(names, addresses[:count], strict=True))
        self.peers = dict(zip(names, addresses[count:], strict=True))
        terminal.run(f"umask 022\n{FILES}")
        terminal.run(EXPORT.command.replace("n1:7700", self.apis["n1"]))

    def start(self, name: str) -> None:
        """Run the page's command. Only ``n1`` gets the accounts file."""
        command = START.partition("&")[0].replace("tls/n1", f"tls/{name}").replace("secure-data", name)
        command = command.replace("0.0.0.0:7700", self.apis[name])
        command = command.replace("n1,n2,n3", ",".join(self.peers.values()))
        if name != "n1":
            command = command.replace("--accounts accounts", "")
        self.terminal.run(f"{command} --node {name} --peer-listen {self.peers[name]} &>> log & {name}=$!")

    def stop(self, name: str) -> None:
        self.terminal.run(f"kill ${name}; wait ${name}")

    def perform(self, *steps: ConsoleStep) -> None:
        for step in steps:
            self.terminal.perform(step)

    def run_once(self, step: ConsoleStep, exit_code: int = 0) -> str:
        output = self.terminal.run(f"{step.command}\necho status $?")
        assert output_matches((*step.expected, f"status {exit_code}"), output), output
        return output

    def status_for(self, name: str, token_file: str, expected: int) -> ConsoleStep:
        flags = f"--cacert tls/ca.pem --oauth2-bearer $(cat {token_file}) -o /dev/null -w '%{{http_code}}\\n'"
        return ConsoleStep(f"curl {flags} https://{self.apis[name]}/v1/account", (str(expected),))

    def check_everywhere(self, names: str, token_file: str, expected: int) -> None:
        for name in names.split():
            self.run_once(self.status_for(name, token_file, expected))


@pytest.mark.slow
@has_curl
def test_one_command_adds_rotates_and_revokes_on_three_nodes_with_tls(tmp_path: Path) -> None:
    with shell(tmp_path, {}) as terminal:
        hosts = Hosts(terminal, 3)
        for name in hosts.apis:
            hosts.start(name)
        hosts.perform(ConsoleStep("kvgossip check --members 3 --wait 50s", ()), *OPT_IN)
        hosts.perform(
            *(
                ConsoleStep(f"curl --cacert tls/ca.pem https://{api}/v1/account", ("…401…",))
                for api in hosts.apis.values()
            )
        )
        hosts.perform(*(hosts.status_for(name, "token", 200) for name in hosts.apis))
        terminal.run(f"KVGOSSIP_URL=https://{hosts.apis['n2']}")
        hosts.run_once(ADD)
        hosts.check_everywhere("n1 n2 n3", "app.token", 200)
        terminal.run("cp app.token first.token")
        hosts.run_once(ROTATE)
        hosts.check_everywhere("n1 n2 n3", "first.token", 401)

        hosts.stop("n3")
        terminal.run("cp app.token second.token")
        assert "enforces it yet: n3 " in hosts.run_once(ROTATE, exit_code=7)
        hosts.check_everywhere("n1 n2", "app.token", 200)
        (unconfirmed,) = parse_steps(section(PAGE, "Confirming a revocation"))
        hosts.run_once(unconfirmed, exit_code=7)
        hosts.check_everywhere("n1 n2", "app.token", 401)
        added = hosts.run_once(ConsoleStep(ADD.command.replace("app", "web"), ()))
        assert "not every member has it yet: n3 " in added

        hosts.start("n3")
        hosts.perform(REMOVE)
        hosts.check_everywhere("n3", "second.token", 401)
        hosts.check_everywhere("n3", "app.token", 401)
        hosts.perform(hosts.status_for("n3", "web.token", 200))
    for name in ("secret", "token", "accounts", "app.token", "tls/n1.key", "tls/ca.key"):
        assert stat.S_IMODE((tmp_path / name).stat().st_mode) == 0o600, name


@pytest.mark.slow
@has_curl
@pytest.mark.nightly
def test_an_operator_gets_back_in_and_confirms_a_restored_cluster(tmp_path: Path) -> None:
    umask, add_rescue, *recover = parse_steps(section(PAGE, "Getting back in"))
    with shell(tmp_path, {}) as terminal:
        hosts = Hosts(terminal, 1)
        hosts.start("n1")
        hosts.perform(*OPT_IN, ADD, ConsoleStep("rm token", ()), umask, add_rescue)
        hosts.perform(hosts.status_for("n1", "rescue.token", 200), *recover)
        hosts.run_once(ConsoleStep("kvgossip backup saved", ()))
        hosts.stop("n1")
        hosts.run_once(ConsoleStep("rm -r n1; kvgossip restore saved --into n1", ()))
        hosts.perform(add_rescue)
        hosts.start("n1")
        hosts.perform(hosts.status_for("n1", "rescue.token", 200))
        hosts.check_everywhere("n1", "token", 503)
        hosts.perform(*parse_steps(section(PAGE, "After a restore")))
        hosts.check_everywhere("n1", "token", 200)
        hosts.check_everywhere("n1", "app.token", 401)


@pytest.mark.slow
@has_curl
def test_the_example_with_a_file_does_what_it_says(tmp_path: Path) -> None:
    run_section(PAGE, "The accounts file", tmp_path, start_node=False, override_default_ports=True)


def test_example_accounts_file_is_valid() -> None:
    (text,) = blocks(FILE_SECTION, "")
    assert [
        (name, len(found.credential_hashes)) for name, found in parse_accounts(text, Path("x")).items()
    ] == [
        ("ada", 1),
        ("ci", 1),
    ]


def test_every_line_that_the_file_may_have_is_explained() -> None:
    explained = {word for row in rows(FILE_SECTION) for word in re.findall(r"(?:^|, )`([\w#]+)", row[0])}
    assert explained == {accounts_file.ACCOUNT, accounts_file.REPLICATE, *accounts_file._KEYWORDS, "#"}


def test_documented_limits_match_the_code() -> None:
    assert (accounts_file.PASSWORDS_MAX, accounts_file.TOKENS_MAX) == (2, 100)
    assert (
        login_throttle.FREE_ATTEMPTS,
        login_throttle.INITIAL_DELAY_S,
        login_throttle.DELAY_S_MAX,
        login_throttle.RESET_AFTER_S,
    ) == (5, 0.5, 60, 600)
    assert password_verifier.THROTTLE_WAIT_S_MAX == 2
    assert authenticator.POLL_INTERVAL_S + authenticator.DEBOUNCE_S < 2
