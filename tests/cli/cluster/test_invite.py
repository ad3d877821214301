"""``kvgossip invite`` and ``serve --invitation`` on real processes, as people use them."""

import json
import os
import shutil
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from io import StringIO
from pathlib import Path

import pytest

from kvgossip.cli.cluster.invite import _span
from kvgossip.cli.host.accept_invitation import _read_text, line_from_now_on
from kvgossip.cli.local_cluster import free_addresses
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.runtime.invitations import client as invited
from kvgossip.runtime.invitations.store import InvitationFolder
from kvgossip.security.invitation import InvitationError
from tests.cli.processes import ROOT, TIMEOUT_S, command, end, read_until
from tests.security.certificates import write_authority, write_certificate

pytestmark = pytest.mark.long

PATIENCE_S = 3 * TIMEOUT_S


@dataclass
class Place:
    """Where a node is, on this machine."""

    name: str
    api: str
    peer: str
    data_dir: Path

    @property
    def flags(self) -> tuple[object, ...]:
        return (
            *("serve", "--node", self.name, "--listen", self.api, "--peer-listen", self.peer),
            *("--data-dir", self.data_dir),
        )

    def run(self, *words: object, **env: str) -> subprocess.CompletedProcess[str]:
        """A command that asks this node."""
        return subprocess.run(
            [sys.executable, "-m", "kvgossip", *map(str, words)],
            capture_output=True,
            text=True,
            cwd=ROOT,
            timeout=PATIENCE_S,
            env={**os.environ, "KVGOSSIP_URL": f"http://{self.api}", **env},
        )

    def invite(self, *flags: object) -> str:
        """The text of a new invitation."""
        ended = self.run("invite", *flags)
        assert ended.returncode == 0, ended.stderr
        return ended.stdout.split()[-1]


Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def places(tmp_path: Path) -> list[Place]:
    found = free_addresses(6)
    return [Place(f"n{i + 1}", found[i], found[i + 3], tmp_path / f"n{i + 1}") for i in range(3)]


@pytest.fixture
def start() -> Iterator[Start]:
    """Start a node, and wait until it is ready. It ends with the test."""
    with ExitStack() as cleanup:

        def start(place: Place, *flags: object) -> subprocess.Popen[str]:
            process = cleanup.enter_context(command(*place.flags, *flags))
            read_until(process, "is ready")
            return process

        yield start


def refused(place: Place, *flags: object, **env: str) -> str:
    """What a start says that is refused."""
    ended = place.run(*place.flags, *flags, **env)
    assert ended.returncode == ExitCode.USAGE, ended.stdout + ended.stderr
    return ended.stderr


def until_holds(place: Place, key: str, value: str) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while place.run("get", key).stdout != value:
        assert time.monotonic() < deadline_s, f"{place.name} does not get {key}"


def secret_of(folder: Path, text: str = "a secret of the cluster") -> Path:
    path = folder / "secret-file"
    path.write_text(text)
    return path


def test_the_first_invitation_gives_a_node_its_secret_and_another_machine_joins(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    one, two, _ = places
    first = start(one)
    assert one.run("set", "greeting", "hello").returncode == 0
    ended = one.run("invite")
    assert ended.returncode == 0, ended.stderr
    (line,) = ended.stdout.splitlines()
    assert line.startswith("kvgossip serve --data-dir data --invitation ")
    assert "Creating the cluster secret; n1 restarts once" in ended.stderr
    assert "within an hour. It can be used only once:" in ended.stderr
    assert first.poll() is None, "the process is the same"
    secret = one.data_dir / "secret"
    assert stat.S_IMODE(secret.stat().st_mode) == 0o600
    assert secret.read_text().strip() not in line

    with command(*two.flags, "--invitation", line.split()[-1]) as second:
        said = read_until(second, "is a member")
        assert said.startswith(
            "n2 is a member of kvgossip. From now on, start it with: kvgossip serve --node n2 "
        )
        assert "--invitation" not in said
        read_until(second, "is ready")
        until_holds(two, "greeting", "hello")
        assert (two.data_dir / "secret").read_bytes() == secret.read_bytes()
        assert end(second, signal.SIGTERM) == 0

    start(two)  # nothing but its directory says where the others are
    assert one.run("set", "greeting", "again").returncode == 0
    until_holds(two, "greeting", "again")
    assert "Creating the cluster secret" not in one.run("invite").stderr
    assert end(first, signal.SIGTERM) == 0, "a signal after the restart stops it in order"


def test_an_invitation_is_listed_taken_back_and_refused_with_the_reason(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    one, two, three = places
    start(one, "--secret-file", secret_of(tmp_path))
    taken, ended, used = one.invite("--for", "2d"), one.invite("--for", "0.001s"), one.invite()
    assert one.run("invite", "--take-back", taken[:8]).stdout == f"revoked {taken[:8]}\n"
    assert "the invitation was revoked; run `kvgossip invite` again on n1" in refused(
        three, "--invitation", taken
    )
    assert "the invitation expired at " in refused(three, "--invitation", ended)
    start(two, "--invitation", used)
    assert " by n2 from " in refused(three, "--invitation", used)
    assert not (three.data_dir / "applicant").exists(), "a refused node may start a cluster of its own"

    listed = one.run("invite", "--list").stdout.splitlines()
    assert {tuple(row.split()[:2]) for row in listed[1:]} == {
        (taken[:8], "revoked"),
        (ended[:8], "expired"),
        (used[:8], "used"),
    }
    documents = {item["id"]: item for item in json.loads(one.run("invite", "--list", "-o", "json").stdout)}
    assert documents[taken[:8]].keys() == {"id", "state", "expires_ms"}
    assert (documents[used[:8]]["state"], documents[used[:8]]["node"]) == ("used", "n2")
    assert one.run("invite", "--take-back", used[:8]).returncode == ExitCode.CONFLICT
    assert one.run("invite", "--take-back", "00000000").returncode == ExitCode.NOT_FOUND
    last = one.invite()
    assert one.run("invite", "--take-back", "all").stdout == f"revoked {last[:8]}\n"
    assert one.run("invite", "--take-back", "all").stderr == "no invitation is open\n"
    assert one.run("invite", "--for", "8d").returncode == ExitCode.USAGE


def test_where_an_invitation_is_used_up_or_useless_nothing_is_asked(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    """A unit or a container keeps its invitation for ever."""
    one, two, three = places
    start(one, "--secret-file", secret_of(tmp_path))
    text = one.invite()
    file = tmp_path / "line"
    file.write_text(f"kvgossip serve --data-dir data --invitation {text}\n")
    assert end(start(two, "--invitation-file", file), signal.SIGTERM) == 0
    for env in ({"KVGOSSIP_INVITATION": text}, {"KVGOSSIP_INVITATION_FILE": "/nowhere"}):
        with command(*two.flags, env=env) as again:
            read_until(again, "is ready")
            assert end(again, signal.SIGTERM) == 0
            assert again.stderr is not None
            assert (
                f"ignoring the invitation, because the node in {two.data_dir} is already a member"
                in again.stderr.read()
            )
    with command(*three.flags, "--secret-file", tmp_path / "secret-file", "--invitation", text) as given:
        read_until(given, "is ready")
        assert end(given, signal.SIGTERM) == 0
        assert given.stderr is not None
        assert "this node already has a secret" in given.stderr.read()

    assert two.run("rename", "staging", "--data-dir", two.data_dir).returncode == 0
    start(two)
    assert json.loads(two.run("status", "-o", "json").stdout)["cluster"] == "staging"


def test_a_node_from_a_backup_is_a_member_with_the_secret_that_restore_asks_for(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    """A backup has none, and people who only ever invited have no --secret-file."""
    one, two, _ = places
    one.data_dir.mkdir()
    shutil.copy(secret_of(tmp_path), one.data_dir / "secret")
    start(one)
    assert one.run("set", "greeting", "old").returncode == 0  # an empty node would bootstrap from the other
    assert one.run("backup", tmp_path / "saved").returncode == 0
    restored = one.run("restore", tmp_path / "saved", "--into", two.data_dir)
    assert (
        f"first copy it from another node to {two.data_dir}/secret, or add --secret-file" in restored.stdout
    )
    shutil.copy(one.data_dir / "secret", two.data_dir)
    start(two)
    assert one.run("set", "greeting", "hello").returncode == 0
    until_holds(two, "greeting", "hello")


def test_a_new_cluster_in_the_place_of_a_member_starts_under_its_own_name(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    one, two, _ = places
    start(one)
    assert one.run("backup", tmp_path / "saved").returncode == 0
    two.data_dir.mkdir()
    (two.data_dir / "joined.toml").write_text('cluster = "kvgossip"\nseeds = ["n1:7701"]\n')
    made = two.run("restore", tmp_path / "saved", "--into", two.data_dir, "--new-cluster", "trial")
    assert made.returncode == 0, made.stderr
    start(two)
    assert json.loads(two.run("status", "-o", "json").stdout)["cluster"] == "trial"


def test_a_node_that_had_data_of_its_own_joins_nobody(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    one, two, three = places
    start(one, "--secret-file", secret_of(tmp_path))
    text = one.invite()
    second = start(two)
    assert two.run("set", "mine", "kept").returncode == 0
    assert end(second, signal.SIGTERM) == 0
    assert "holds data or members of another cluster: use an empty --data-dir" in refused(
        two, "--invitation", text
    )
    assert end(start(three, "--cluster", "other"), signal.SIGTERM) == 0
    assert "this node belongs to other: use an empty --data-dir" in refused(three, "--invitation", text)
    one_more = Place("n4", three.api, three.peer, tmp_path / "n4")
    said = refused(one_more, "--cluster", "third", "--invitation", text)
    assert "this node belongs to third: correct --cluster" in said
    with command(*one_more.flags, "--invitation", text) as joined:
        read_until(joined, "is a member")  # nothing was used up


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        (("--invitation", "cf3841cc@n1:7701"), "this is not an invitation: copy the whole line"),
        (("--invitation-file", "/nowhere"), "invitation-file /nowhere cannot be read"),
    ],
)
def test_what_is_no_invitation_is_one_line(places: list[Place], flags: tuple[object, ...], said: str) -> None:
    ended = places[0].run(*places[0].flags, *flags)
    assert ended.returncode in (ExitCode.USAGE, ExitCode.FAILURE)
    assert said in ended.stderr
    assert len(ended.stderr.splitlines()) == 1


def test_an_invitation_needs_a_directory_and_a_node_that_is_up(places: list[Place], tmp_path: Path) -> None:
    text = f"cf3841cc{'00' * 16}@{places[1].peer}"
    ended = places[0].run("serve", "--invitation", text)
    assert ended.returncode == ExitCode.USAGE
    assert "an invitation needs --data-dir DIR" in ended.stderr
    ended = places[0].run(*places[0].flags, "--invitation", text)
    assert ended.returncode == ExitCode.UNREACHABLE
    assert "nothing listens there" in ended.stderr
    assert "0000" not in ended.stderr


def test_no_output_has_the_key(places: list[Place]) -> None:
    key = "5e" * 16
    for words in (("--print-config",), ("--print-config", "--wrong"), ("--wrong",)):
        ended = places[0].run("serve", "--invitation", f"cf3841cc{key}@n1:7701", *words)
        assert "cf3841cc***@n1:7701" in ended.stdout + ended.stderr or "--wrong" in ended.stderr
        assert key not in ended.stdout + ended.stderr
    ended = places[0].run("serve", f"--invitaton=cf3841cc{key}@n1:7701")
    assert key not in ended.stderr


def test_a_container_invites_and_joins_by_its_environment(places: list[Place]) -> None:
    """As the image has it: no flags, and a port for nodes that listens on all addresses."""

    def environment(place: Place) -> dict[str, str]:
        port = place.peer.rpartition(":")[2]
        return {
            "KVGOSSIP_NODE": place.name,
            "KVGOSSIP_LISTEN": place.api,
            "KVGOSSIP_PEER_LISTEN": f":{port}",
            "KVGOSSIP_ADVERTISE_PEER": f"localhost:{port}",
            "KVGOSSIP_DATA_DIR": str(place.data_dir),
        }

    one, two, _ = places
    with command("serve", env=environment(one)) as first:
        read_until(first, "is ready")
        made = one.run("invite", "--at", one.peer, KVGOSSIP_URL="", **environment(one))
        assert made.returncode == 0, made.stderr
        text = made.stdout.split()[-1]
        assert text.endswith(f"@{one.peer}")
        assert one.run("set", "a", "b").returncode == 0
        with command("serve", env={**environment(two), "KVGOSSIP_INVITATION": text}) as second:
            assert read_until(second, "is a member").endswith("From now on, start it with: kvgossip serve\n")
            until_holds(two, "a", "b")


def test_an_invitation_can_come_from_stdin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", StringIO("kvgossip serve --invitation X\n"))
    assert _read_text(Path("-")) == "kvgossip serve --invitation X\n"


def test_a_directory_that_has_not_finished_to_join_is_not_a_cluster_of_its_own(places: list[Place]) -> None:
    places[0].data_dir.mkdir()
    (places[0].data_dir / "applicant").write_text("a" * 32)
    assert "start it with the same --invitation again, or delete" in refused(places[0])


def test_the_settings_show_what_the_directory_says(places: list[Place]) -> None:
    place = places[0]
    place.data_dir.mkdir()
    (place.data_dir / "secret").write_text("a secret of the cluster")
    (place.data_dir / "joined.toml").write_text('cluster = "kv"\nseeds = ["n1:7701"]\n')
    shown = place.run("serve", "--data-dir", place.data_dir, "--print-config").stdout
    for line in (
        'cluster = "kv"',
        'seeds = ["n1:7701"]',
        f"secret_file = {json.dumps(str(place.data_dir / 'secret'))}",
    ):
        assert f"{line}  # data directory {place.data_dir}" in shown
    given = place.run(
        "serve", "--data-dir", place.data_dir, "--print-config", "--seeds", "n2", KVGOSSIP_CLUSTER="staging"
    ).stdout
    assert 'seeds = ["n2"]  # flag --seeds' in given
    assert 'cluster = "staging"  # environment KVGOSSIP_CLUSTER' in given


def test_a_cluster_without_a_secret_is_told_to_get_one_first(places: list[Place], start: Start) -> None:
    one, two, _ = places
    start(one)
    second = start(two, "--seeds", one.peer)
    assert two.run("set", "a", "b").returncode == 0
    until_holds(one, "a", "b")
    ended = one.run("invite")
    assert ended.returncode == ExitCode.FAILURE
    assert (
        "n1 has no secret, but its cluster already has other members (n2). First give all nodes"
        in ended.stderr
    )
    assert "`kvgossip forget` for any that will never return" in ended.stderr, "all others may be lost"
    assert not (one.data_dir / "secret").exists()
    second.send_signal(signal.SIGTERM)
    assert one.run("invite").returncode == 0, "a member that is just leaving is waited for"


def test_a_node_without_a_directory_or_on_another_machine_invites_nobody(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    one, two, _ = places
    with command("serve", "--listen", one.api, "--peer-listen", one.peer) as in_memory:
        read_until(in_memory, "is ready")
        assert "has no data directory in which to store a secret" in one.run("invite").stderr
    start(one)
    two.data_dir.mkdir()  # as another machine may have one, too
    for folder in (tmp_path / "nowhere", two.data_dir):
        said = one.run("invite", "--data-dir", folder).stderr
        assert f"n1 does not keep its data in {folder} on this host: run this on the node's" in said
    assert not list(two.data_dir.iterdir())


def test_a_line_that_would_not_work_is_not_printed(
    places: list[Place],
    start: Start,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    one = places[0]
    start(one, "--secret-file", secret_of(tmp_path))

    def fail(*_: object, **named: object) -> None:
        raise InvitationError("nobody there")

    monkeypatch.setattr(invited, "reach", fail)
    assert main(["invite", "--url", f"http://{one.api}"]) == ExitCode.FAILURE
    out, err = capfd.readouterr()
    assert out == ""
    assert "n1 cannot find the invitation in" in err
    (left,) = InvitationFolder(one.data_dir).all()
    assert left.is_taken_back


def test_the_line_names_what_else_the_other_machine_needs(
    places: list[Place], start: Start, tmp_path: Path
) -> None:
    one, two, _ = places
    certificate, ca = write_certificate(tmp_path / "n1.pem"), write_authority(tmp_path)
    accounts = tmp_path / "accounts"
    ended = one.run("account", "add", "ops", "--operate", "--token", "--accounts", accounts)
    guards = ("--secret-file", secret_of(tmp_path), "--peer-tls-cert", certificate, "--tls-ca", ca)
    start(one, *guards, "--accounts", accounts)
    made = one.run("invite", "--at", f"{one.peer},kv.example", KVGOSSIP_TOKEN=ended.stdout.strip())
    assert made.returncode == 0, made.stderr
    assert made.stdout.strip().endswith(f"@{one.peer},kv.example:7701")
    assert "add --tls-cert and --tls-ca" in made.stderr
    assert "n1 uses accounts: add --accounts with the same file" in made.stderr
    text = made.stdout.split()[-1]
    alone = two.run(*two.flags, "--invitation", text)
    assert alone.returncode == ExitCode.UNREACHABLE
    assert "if it uses --tls-ca, give this node --tls-cert and --tls-ca too" in alone.stderr
    own = ("--peer-tls-cert", write_certificate(tmp_path / "n2.pem"), "--tls-ca", ca)
    with command(*two.flags, *own, "--invitation", text) as joined:
        read_until(joined, "is a member")


@pytest.mark.parametrize(
    ("lasts_ms", "span"),
    [
        (3_600_000, "an hour"),
        (600_000, "10 minutes"),
        (86_400_000, "1 day"),
        (7_200_000, "2 hours"),
        (1_500, "1.5 seconds"),
    ],
)
def test_a_time_is_told_in_words(lasts_ms: int, span: str) -> None:
    assert _span(lasts_ms) == span


@pytest.mark.parametrize(
    "words",
    [
        ["serve", "--invitation", "X", "--data-dir", "a b"],
        ["serve", "--invitation=X", "--data-dir", "a b"],
        ["serve", "--data-dir", "a b", "--invitation-file", "-"],
        ["serve", "--data-dir", "a b"],
    ],
)
def test_the_line_from_now_on_has_no_invitation(words: list[str]) -> None:
    assert line_from_now_on(words) == "kvgossip serve --data-dir 'a b'"
