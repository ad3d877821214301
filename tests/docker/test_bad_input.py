"""Invalid configuration fails with a one-line message, while an unreachable seed is retried."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docker.engine import attempt, run
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.docker]

OPEN_PEERS = "KVGOSSIP_OPEN_PEERS=true"


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.parametrize(
    ("variables", "code", "message"),
    [
        ("KVGOSSIP_SEED=n2:7701", 2, "KVGOSSIP_SEED is not a setting: did you mean KVGOSSIP_SEEDS?"),
        ("KVGOSSIP_LISTEN=nowhere", 2, "listen: 'nowhere' is not an address"),
        ("KVGOSSIP_SEEDS=n2", 2, "add --open-peers (KVGOSSIP_OPEN_PEERS=true)"),
        (f"{OPEN_PEERS} KVGOSSIP_LISTEN=[::]:7701", 2, "clients and peers need separate ports"),
        ("KVGOSSIP_ALLOW_FAULTS=yes", 2, "KVGOSSIP_ALLOW_FAULTS: 'yes' must be true or false"),
        ("KVGOSSIP_TUNING_FANOUT=many", 2, "KVGOSSIP_TUNING_FANOUT: 'many' is not an integer"),
        ("KVGOSSIP_SECRET_FILE=/run/secrets/none", 1, "/run/secrets/none cannot be read"),
        (
            f"{OPEN_PEERS} KVGOSSIP_PEER_LISTEN=198.51.100.1:7701",
            1,
            "peer-listen 198.51.100.1:7701 cannot be used",
        ),
        (
            f"{OPEN_PEERS} KVGOSSIP_PEER_LISTEN=no-such-name.invalid:7701",
            1,
            "peer-listen no-such-name.invalid:7701",
        ),
    ],
)
def test_invalid_variable_fails_with_one_line(image: str, variables: str, code: int, message: str) -> None:
    result = attempt("docker", "run", "--rm", *(f"--env={variable}" for variable in variables.split()), image)
    assert result.returncode == code, result
    assert message in _only_line(result.stderr)


def test_volume_that_cannot_be_written_is_reported(image: str, tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    result = attempt("docker", "run", "--rm", "--volume", f"{tmp_path}:/data", image)
    assert result.returncode == 1
    assert "/data" in (line := _only_line(result.stderr))
    assert "Permission denied" in line
    assert not list(tmp_path.iterdir())


def test_volume_that_is_read_only_is_reported(image: str, tmp_path: Path) -> None:
    os.chown(tmp_path, 10001, 10001)
    result = attempt("docker", "run", "--rm", "--volume", f"{tmp_path}:/data:ro", image)
    assert result.returncode == 1
    assert "/data" in _only_line(result.stderr)


def test_port_that_is_taken_is_reported(image: str, cleanup: ExitStack) -> None:
    first = _start(image, cleanup)
    until(lambda: _responds(first), "the first node answers")
    for variable, message in (
        ("KVGOSSIP_PEER_LISTEN=127.0.0.1:7702", "listen :7700 cannot be used: Address already in use"),
        ("KVGOSSIP_LISTEN=:7703", "peer-listen 127.0.0.1:7701 cannot be used: Address already in use"),
    ):
        result = attempt("docker", "run", "--rm", "--network", f"container:{first}", "--env", variable, image)
        assert result.returncode == 1
        assert message in _only_line(result.stderr)


def test_a_seed_that_cannot_be_reached_is_waited_for(image: str, cleanup: ExitStack) -> None:
    """The node is unready meanwhile, says so once, and finds the seed once its name resolves."""
    network = f"kvgossip-seed-{os.getpid()}"
    run("docker", "network", "create", "--internal", network)
    cleanup.callback(run, "docker", "network", "rm", network)
    options = ("--network", network, "--env", OPEN_PEERS)
    early = _start(image, cleanup, *options, "--env", "KVGOSSIP_SEEDS=late:7701")
    until(lambda: "waiting-for-seeds" in _log(early), "a node without its seed says that it waits")
    assert not _responds(early)
    until(lambda: "seed-unresolved" in _log(early), "it says that the seed does not resolve")
    late = _start(image, cleanup, *options, "--network-alias", "late")
    until(lambda: len(_members(early)) == 2, "the early node knows the late one")
    until(lambda: len(_members(late)) == 2, "and the late one the early one")
    until(lambda: _responds(early), "the early node serves")
    assert _log(early).count("seed-unresolved") == 1


def _start(image: str, cleanup: ExitStack, *options: str) -> str:
    container = run("docker", "run", "--detach", *options, image).strip()
    cleanup.callback(attempt, "docker", "rm", "--force", "--volumes", container)
    return container


def _responds(container: str) -> bool:
    return (
        attempt("docker", "exec", container, "kvgossip", "status", "--local", "-o", "plain").returncode == 0
    )


def _members(container: str) -> list[object]:
    result = attempt("docker", "exec", container, "kvgossip", "members", "-o", "json")
    if result.returncode:
        return []
    members = json.loads(result.stdout)["members"]
    assert isinstance(members, list)
    return members


def _log(container: str) -> str:
    result = attempt("docker", "logs", container)
    return result.stdout + result.stderr


def _only_line(stderr: str) -> str:
    """Return the only human-readable line, ignoring the JSON log."""
    lines = [line for line in stderr.splitlines() if not line.startswith("{")]
    assert len(lines) == 1, stderr
    assert lines[0].startswith("kvgossip: ")
    return lines[0]
