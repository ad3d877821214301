"""End-to-end tests of ``kvgossip invite`` and ``serve --invitation`` against node processes."""

import json
import shlex
import shutil
import signal
import stat
import subprocess
import sys
from io import BytesIO, TextIOWrapper
from pathlib import Path

import pytest

from kvgossip.cli.cluster.invite import _format_lifetime
from kvgossip.cli.host.accept_invitation import _read_text, command_line_without_invitation
from kvgossip.cli.main import main
from kvgossip.runtime.invitations import client
from kvgossip.runtime.invitations.store import InvitationStore
from kvgossip.security.invitation import InvitationError
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured
from tests.cli.node_processes import NodeSpec, Start, stop
from tests.cli.processes import command, read_until, signal_and_wait
from tests.secret_rotation import rotation_files
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


def rejected_start(node: NodeSpec, *flags: object, **env: str) -> str:
    """Start a node that must fail with a usage error, and return its stderr."""
    result = node.run(*node.flags, *flags, **env)
    assert result.returncode == ExitCode.USAGE, result.stdout + result.stderr
    return result.stderr


def wait_for_value(node: NodeSpec, key: str, value: str) -> None:
    until(lambda: node.run("get", key).stdout == value, f"{node.name} has {key}")


def write_secret(directory: Path, text: str = "a secret of the cluster") -> Path:
    path = directory / "secret-file"
    path.write_text(text)
    return path


def test_first_invitation_creates_the_secret_and_admits_a_new_node(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, _ = node_specs
    first = start(n1)
    assert n1.run("set", "greeting", "hello").returncode == 0
    result = n1.run("invite")
    assert result.returncode == 0, result.stderr
    (line,) = result.stdout.splitlines()
    assert line.startswith("kvgossip serve --data-dir data --invitation ")
    assert "Creating the cluster secret" in result.stderr
    assert "an hour" in result.stderr
    assert first.poll() is None, "the process is the same"
    secret = n1.data_dir / "secret"
    assert stat.S_IMODE(secret.stat().st_mode) == 0o600
    assert secret.read_text().strip() not in line

    with command(*n2.flags, "--invitation", line.split()[-1]) as second:
        message = read_until(second, "is a member")
        assert "kvgossip serve --node n2 " in message
        assert "--invitation" not in message
        read_until(second, "is ready")
        wait_for_value(n2, "greeting", "hello")
        assert (n2.data_dir / "secret").read_bytes() == secret.read_bytes()
        stop(second)

    start(n2)  # the seeds come only from the data directory
    assert n1.run("set", "greeting", "again").returncode == 0
    wait_for_value(n2, "greeting", "again")
    assert "Creating the cluster secret" not in n1.run("invite").stderr
    assert signal_and_wait(first, signal.SIGTERM) == 0, "a signal after the restart stops it in order"


def test_the_printed_command_starts_the_node_in_the_given_zone(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, _ = node_specs
    start(n1, "--secret-file", write_secret(tmp_path), "--zone", "berlin")
    assert "--zone" not in n1.run("invite").stdout
    zone = "-São Paulo's $HOME"
    words = shlex.split(n1.run("invite", f"--zone={zone}").stdout)
    assert words[:4] == ["kvgossip", "serve", "--data-dir", "data"]
    for flags in (words[4:], ()):  # the second start has only the directory
        process = start(n2, *flags)
        members = json.loads(n2.run("members", "-o", "json").stdout)["members"]
        assert [member["zone"] for member in members if member["is_self"]] == [zone]
        stop(process)
    assert " --zone paris --invitation " in n1.run("invite", "--zone", "paris").stdout


def test_invitation_works_across_a_step_in_the_rotation_of_a_wrapped_secret(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, _ = node_specs
    secret = write_secret(tmp_path, "a secret of the cluster,\nwrapped\n")
    first = start(n1, "--secret-file", secret)
    invitation = n1.invite()
    stop(first)
    secret.write_bytes(rotation_files(tmp_path, secret.read_bytes(), b"the next secret,\nwrapped\n")[0])
    start(n1, "--secret-file", secret)
    start(n2, "--invitation", invitation)
    assert n1.run("set", "greeting", "hello").returncode == 0
    wait_for_value(n2, "greeting", "hello")


def test_revoked_expired_and_used_invitations_are_listed_and_rejected(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, n3 = node_specs
    start(n1, "--secret-file", write_secret(tmp_path))
    revoked, expired, used = n1.invite("--ttl", "2d"), n1.invite("--ttl", "0.001s"), n1.invite()
    assert n1.run("invite", "--revoke", revoked[:8]).stdout == f"revoked {revoked[:8]}\n"
    assert "revoked; run `kvgossip invite`" in rejected_start(n3, "--invitation", revoked)
    assert "expired" in rejected_start(n3, "--invitation", expired)
    start(n2, "--invitation", used)
    assert " by n2 from " in rejected_start(n3, "--invitation", used)
    assert not (n3.data_dir / "applicant").exists(), "a refused node may start a cluster of its own"

    listed = n1.run("invite", "--list").stdout.splitlines()
    assert {tuple(row.split()[:2]) for row in listed[1:]} == {
        (revoked[:8], "revoked"),
        (expired[:8], "expired"),
        (used[:8], "used"),
    }
    documents = {item["id"]: item for item in json.loads(n1.run("invite", "--list", "-o", "json").stdout)}
    assert documents[revoked[:8]].keys() == {"id", "state", "expires_ms"}
    assert (documents[used[:8]]["state"], documents[used[:8]]["node"]) == ("used", "n2")
    assert n1.run("invite", "--revoke", used[:8]).returncode == ExitCode.CONFLICT
    assert n1.run("invite", "--revoke", "00000000").returncode == ExitCode.NOT_FOUND
    last = n1.invite()
    assert n1.run("invite", "--revoke", "all").stdout == f"revoked {last[:8]}\n"
    assert "no invitation" in n1.run("invite", "--revoke", "all").stderr
    assert n1.run("invite", "--ttl", "8d").returncode == ExitCode.USAGE


def test_invitation_is_ignored_by_a_member_or_a_node_with_a_secret(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    """A systemd unit or a container passes the same invitation on every start."""
    n1, n2, n3 = node_specs
    start(n1, "--secret-file", write_secret(tmp_path))
    text = n1.invite()
    file = tmp_path / "line"
    file.write_text(f"kvgossip serve --data-dir data --invitation {text}\n")
    stop(start(n2, "--invitation-file", file))
    for env in ({"KVGOSSIP_INVITATION": text}, {"KVGOSSIP_INVITATION_FILE": "/nowhere"}):
        with command(*n2.flags, env=env) as again:
            read_until(again, "is ready")
            stop(again)
            assert again.stderr is not None
            assert "already a member" in again.stderr.read()
    with command(*n3.flags, "--secret-file", tmp_path / "secret-file", "--invitation", text) as process:
        read_until(process, "is ready")
        stop(process)
        assert process.stderr is not None
        assert "has a secret" in process.stderr.read()

    assert n2.run("rename", "staging", "--data-dir", n2.data_dir).returncode == 0
    start(n2)
    assert json.loads(n2.run("status", "-o", "json").stdout)["cluster"] == "staging"


def as_of_last_release(invitation: str) -> str:
    """Remove the fingerprint."""
    return invitation.rpartition(",")[0]


@pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "joined-under-0.17.0"])
def test_a_member_refuses_only_an_invitation_that_is_known_to_be_for_another_cluster(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path, is_recorded: bool
) -> None:
    n1, n2, n3 = node_specs
    secret = write_secret(tmp_path)
    first = start(n1, "--secret-file", secret)
    assert n1.run("set", "a", "b").returncode == 0
    used, expired = n1.invite(), n1.invite("--ttl", "0.001s")
    stop(start(n2, "--invitation", used))
    other = start(n3, "--secret-file", secret)  # even the name and the secret are the same
    foreign = n3.invite()
    stop(first)
    stop(other)

    def forget() -> None:
        if not is_recorded:
            shutil.rmtree(n2.data_dir / "invitations")

    forget()
    for _ in range(2):
        assert "for another" in rejected_start(n2, "--invitation", foreign)
    write_secret(n2.data_dir, "the secret after a rotation").replace(n2.data_dir / "secret")
    for invitation in (expired, as_of_last_release(expired), "truncated"):
        stop(start(n2, "--invitation", invitation))
        forget()


def test_an_invitation_stays_a_nodes_own_when_the_cluster_id_changes(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, secret = node_specs[0], write_secret(tmp_path)
    first = start(n1, "--secret-file", secret)
    assert n1.run("set", "a", "b").returncode == 0
    earlier = n1.invite()
    stop(first)
    assert n1.run("rename", "staging", "--data-dir", n1.data_dir).returncode == 0
    start(n1, "--secret-file", secret, "--invitation", earlier)
    assert n1.invite().rpartition(",")[2] != earlier.rpartition(",")[2]


def test_the_founder_ignores_its_own_invitation(node_specs: list[NodeSpec], start: Start) -> None:
    n1 = node_specs[0]
    assert n1.run("init", "--data-dir", n1.data_dir).returncode == 0
    first = start(n1)
    invitation = n1.invite("--data-dir", n1.data_dir)
    stop(first)
    start(n1, "--invitation", invitation)


def test_restored_node_joins_after_the_secret_is_copied(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    """Backups omit the secret, and a cluster built by invitations has no --secret-file."""
    n1, n2, _ = node_specs
    n1.data_dir.mkdir()
    shutil.copy(write_secret(tmp_path), n1.data_dir / "secret")
    start(n1)
    assert n1.run("set", "greeting", "old").returncode == 0  # an empty node would bootstrap from the other
    assert n1.run("backup", tmp_path / "saved").returncode == 0
    restored = n1.run("restore", tmp_path / "saved", "--into", n2.data_dir)
    assert f"{n2.data_dir}/secret, or add --secret-file" in restored.stdout
    shutil.copy(n1.data_dir / "secret", n2.data_dir)
    start(n2)
    assert n1.run("set", "greeting", "hello").returncode == 0
    wait_for_value(n2, "greeting", "hello")


def test_restore_as_new_cluster_discards_the_invited_cluster_name(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, _ = node_specs
    start(n1)
    assert n1.run("backup", tmp_path / "saved").returncode == 0
    n2.data_dir.mkdir()
    (n2.data_dir / "joined.toml").write_text('cluster = "kvgossip"\nseeds = ["n1:7701"]\n')
    created = n2.run("restore", tmp_path / "saved", "--into", n2.data_dir, "--new-cluster", "trial")
    assert created.returncode == 0, created.stderr
    start(n2)
    assert json.loads(n2.run("status", "-o", "json").stdout)["cluster"] == "trial"


def test_node_with_data_or_another_cluster_name_cannot_redeem_an_invitation(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, n3 = node_specs
    start(n1, "--secret-file", write_secret(tmp_path))
    text = n1.invite()
    second = start(n2)
    assert n2.run("set", "mine", "kept").returncode == 0
    stop(second)
    assert "empty --data-dir" in rejected_start(n2, "--invitation", text)
    stop(start(n3, "--cluster", "other"))
    assert "other: use an empty --data-dir" in rejected_start(n3, "--invitation", text)
    n4 = NodeSpec("n4", n3.api, n3.peer, tmp_path / "n4")
    message = rejected_start(n4, "--cluster", "third", "--invitation", text)
    assert "correct --cluster" in message
    with command(*n4.flags, "--invitation", text) as joined:
        read_until(joined, "is a member")  # the failed attempts did not consume the invitation


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (("--invitation", "cf3841cc@n1:7701"), "not an invitation"),
        (("--invitation-file", "/nowhere"), "invitation-file /nowhere"),
    ],
)
def test_invalid_invitation_gives_a_one_line_error(
    node_specs: list[NodeSpec], flags: tuple[object, ...], message: str
) -> None:
    result = node_specs[0].run(*node_specs[0].flags, *flags)
    assert result.returncode in (ExitCode.USAGE, ExitCode.FAILURE)
    assert message in result.stderr
    assert len(result.stderr.splitlines()) == 1


def test_an_invitation_needs_a_directory_and_a_node_that_is_up(
    node_specs: list[NodeSpec], tmp_path: Path
) -> None:
    text = f"cf3841cc{'00' * 16}@{node_specs[1].peer}"
    result = node_specs[0].run("serve", "--in-memory", "--invitation", text)
    assert result.returncode == ExitCode.USAGE
    assert "needs a directory" in result.stderr
    result = node_specs[0].run(*node_specs[0].flags, "--invitation", text)
    assert result.returncode == ExitCode.UNREACHABLE
    assert "connection refused" in result.stderr
    assert "0000" not in result.stderr


def test_invitation_key_is_redacted_in_all_output(node_specs: list[NodeSpec]) -> None:
    key = "5e" * 16
    for argv in (("--print-config",), ("--print-config", "--wrong"), ("--wrong",)):
        result = node_specs[0].run("serve", "--invitation", f"cf3841cc{key}@n1:7701", *argv)
        assert "cf3841cc***@n1:7701" in result.stdout + result.stderr or "--wrong" in result.stderr
        assert key not in result.stdout + result.stderr
    result = node_specs[0].run("serve", f"--invitaton=cf3841cc{key}@n1:7701")
    assert key not in result.stderr


def test_invite_and_join_work_with_environment_variables_only(node_specs: list[NodeSpec]) -> None:
    """As in a container, there are no flags. The peer port is on all interfaces, which needs the opt-out."""

    def environment(node: NodeSpec) -> dict[str, str]:
        port = node.peer.rpartition(":")[2]
        return {
            "KVGOSSIP_NODE": node.name,
            "KVGOSSIP_LISTEN": node.api,
            "KVGOSSIP_PEER_LISTEN": f":{port}",
            "KVGOSSIP_ADVERTISE_PEER": f"localhost:{port}",
            "KVGOSSIP_DATA_DIR": str(node.data_dir),
        }

    n1, n2, _ = node_specs
    with command("serve", env={**environment(n1), "KVGOSSIP_OPEN_PEERS": "true"}) as first:
        read_until(first, "is ready")
        created = n1.run("invite", "--at", n1.peer, KVGOSSIP_URL="", **environment(n1))
        assert created.returncode == 0, created.stderr
        text = created.stdout.split()[-1]
        assert as_of_last_release(text).endswith(f"@{n1.peer}")
        assert n1.run("set", "a", "b").returncode == 0
        with command("serve", env={**environment(n2), "KVGOSSIP_INVITATION": text}) as second:
            assert ": kvgossip serve\n" in read_until(second, "is a member")
            wait_for_value(n2, "a", "b")


def test_an_invitation_can_come_from_stdin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", TextIOWrapper(BytesIO(b"kvgossip serve --invitation X\n")))
    assert _read_text(Path("-")) == "kvgossip serve --invitation X\n"


def test_interrupted_join_does_not_start_a_separate_cluster(node_specs: list[NodeSpec]) -> None:
    node_specs[0].data_dir.mkdir()
    (node_specs[0].data_dir / "applicant").write_text("a" * 32)
    assert "same --invitation" in rejected_start(node_specs[0])


def test_print_config_shows_settings_from_the_data_directory(node_specs: list[NodeSpec]) -> None:
    node = node_specs[0]
    node.data_dir.mkdir()
    (node.data_dir / "secret").write_text("a secret of the cluster")
    (node.data_dir / "joined.toml").write_text('cluster = "kv"\nseeds = ["n1:7701"]\n')
    output = node.run("serve", "--data-dir", node.data_dir, "--print-config").stdout
    for line in (
        'cluster = "kv"',
        'seeds = ["n1:7701"]',
        f"secret_file = {json.dumps(str(node.data_dir / 'secret'))}",
    ):
        assert f"{line}  # data directory {node.data_dir}" in output
    overridden = node.run(
        "serve", "--data-dir", node.data_dir, "--print-config", "--seeds", "n2", KVGOSSIP_CLUSTER="staging"
    ).stdout
    assert 'seeds = ["n2"]  # flag --seeds' in overridden
    assert 'cluster = "staging"  # environment KVGOSSIP_CLUSTER' in overridden


def test_invite_fails_in_a_multi_node_cluster_without_a_secret(
    node_specs: list[NodeSpec], start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    n1, n2, _ = node_specs
    start(n1)
    second = start(n2, "--seeds", n1.peer)
    assert n2.run("set", "a", "b").returncode == 0
    wait_for_value(n1, "a", "b")
    monkeypatch.setattr("kvgossip.cli.cluster.invite.LEAVING_TIMEOUT_S", 0)
    result = n1.run("invite")
    assert result.returncode == ExitCode.FAILURE
    assert "other members (n2)" in result.stderr
    assert "`kvgossip forget`" in result.stderr, "all others may be lost"
    assert not (n1.data_dir / "secret").exists()
    monkeypatch.setattr("kvgossip.cli.cluster.invite.LEAVING_TIMEOUT_S", DEADLINE_S)
    second.send_signal(signal.SIGTERM)
    assert n1.run("invite").returncode == 0, "a member that is just leaving is waited for"


def test_invite_requires_access_to_the_data_directory(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, _ = node_specs
    with command("serve", "--in-memory", "--listen", n1.api, "--peer-listen", n1.peer) as in_memory:
        read_until(in_memory, "is ready")
        assert "no data directory" in n1.run("invite").stderr
    start(n1)
    n2.data_dir.mkdir()  # another host may have a directory at the same path
    for directory in (tmp_path / "nowhere", n2.data_dir):
        message = n1.run("invite", "--data-dir", directory).stderr
        assert f"{directory} on this host" in message
    assert not list(n2.data_dir.iterdir())


def test_unverifiable_invitation_is_revoked_and_not_printed(
    node_specs: list[NodeSpec],
    start: Start,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: Captured,
) -> None:
    n1 = node_specs[0]
    start(n1, "--secret-file", write_secret(tmp_path))

    def fail(*_: object, **kwargs: object) -> None:
        raise InvitationError("nobody there")

    monkeypatch.setattr(client, "connect_to_inviter", fail)
    assert main(["invite", "--url", f"http://{n1.api}"]) == ExitCode.FAILURE
    out, err = capfd.readouterr()
    assert out == ""
    assert "cannot find" in err
    (invitation,) = InvitationStore(n1.data_dir).all()
    assert invitation.is_revoked


def test_invite_mentions_required_tls_and_account_flags(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    n1, n2, _ = node_specs
    certificate, ca = write_certificate(tmp_path / "n1.pem"), write_authority(tmp_path)
    accounts = tmp_path / "accounts"
    result = n1.run("account", "add", "ops", "--operate", "--token", "--accounts", accounts)
    security_flags = ("--secret-file", write_secret(tmp_path), "--peer-tls-cert", certificate, "--tls-ca", ca)
    start(n1, *security_flags, "--accounts", accounts)
    created = n1.run("invite", "--at", f"{n1.peer},kv.example", KVGOSSIP_TOKEN=result.stdout.strip())
    assert created.returncode == 0, created.stderr
    assert f"@{n1.peer},kv.example:7701," in created.stdout
    assert "add --tls-cert and --tls-ca" in created.stderr
    assert "add --accounts" in created.stderr
    text = created.stdout.split()[-1]
    without_certificate = n2.run(*n2.flags, "--invitation", text)
    assert without_certificate.returncode == ExitCode.UNREACHABLE
    assert "--tls-cert and --tls-ca" in without_certificate.stderr
    tls_flags = ("--peer-tls-cert", write_certificate(tmp_path / "n2.pem"), "--tls-ca", ca)
    with command(*n2.flags, *tls_flags, "--invitation", text) as joined:
        read_until(joined, "is a member")


@pytest.mark.parametrize(
    ("lifetime_ms", "expected"),
    [
        (3_600_000, "an hour"),
        (600_000, "10 minutes"),
        (86_400_000, "1 day"),
        (7_200_000, "2 hours"),
        (1_500, "1.5 seconds"),
    ],
)
def test_lifetime_is_formatted_in_words(lifetime_ms: int, expected: str) -> None:
    assert _format_lifetime(lifetime_ms) == expected


@pytest.mark.parametrize(
    "argv",
    [
        ["serve", "--invitation", "X", "--data-dir", "a b"],
        ["serve", "--invitation=X", "--data-dir", "a b"],
        ["serve", "--data-dir", "a b", "--invitation-file", "-"],
        ["serve", "--data-dir", "a b"],
    ],
)
def test_suggested_restart_command_omits_the_invitation(argv: list[str]) -> None:
    assert command_line_without_invitation(argv) == "kvgossip serve --data-dir 'a b'"


def test_an_invitation_that_cannot_be_printed_is_saved(
    node_specs: list[NodeSpec], start: Start, tmp_path: Path
) -> None:
    start(node_specs[0])
    script = 'TMPDIR="$1" "$0" -m kvgossip invite --url "$2" >/dev/full'
    argv = ["sh", "-c", script, sys.executable, str(tmp_path), f"http://{node_specs[0].api}"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == ExitCode.FAILURE, done.stderr
    (saved,) = tmp_path.glob("kvgossip-invitation-*")
    assert str(saved) in done.stderr
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    start(node_specs[1], "--invitation", saved.read_text().split()[-1])
