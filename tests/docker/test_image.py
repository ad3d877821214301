"""The image is small, runs unprivileged on a read-only root file system, and shuts down gracefully."""

import re
from collections.abc import Callable, Iterator

import pytest

from tests.docker.api import Api
from tests.docker.cluster import published_port
from tests.docker.engine import ROOT, attempt, base_image, image_bytes, inspect, memory_mib, run
from tests.docs.markdown import read, section
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.docker]

ABOVE_BASE_BYTES_MAX = 82e6
IDLE_MIB_MAX = 70.0
HARDENED = ("--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges:true")

Start = Callable[..., str]


@pytest.fixture
def start(image: str) -> Iterator[Start]:
    """Start a container of the image; it is removed at the end, and its volume too."""
    started: list[str] = []

    def start_one(*options: str) -> str:
        started.append(run("docker", "run", "--detach", *HARDENED, *options, image).strip())
        return started[-1]

    yield start_one
    for container in started:
        attempt("docker", "rm", "--force", "--volumes", container)


def test_the_image_is_at_most_82_mb_above_its_base(image: str) -> None:
    assert image_bytes(image) - image_bytes(base_image()) <= ABOVE_BASE_BYTES_MAX


def test_the_parts_of_rich_that_kvgossip_uses_work_without_the_packages_that_were_removed(image: str) -> None:
    sources = "".join(file.read_text() for file in (ROOT / "kvgossip").rglob("*.py"))
    imports = sorted(
        set(re.findall(r"(?:from rich\S* import [\w, ]+|import rich\S*)$", sources, re.MULTILINE))
    )
    assert "from rich.table import Table" in imports
    program = "\n".join([*imports, "Console(force_terminal=True).print(Table('NODE'), {'a': 1})"])
    assert "NODE" in run("docker", "run", "--rm", "--entrypoint", "python", image, "-c", program)


def test_the_image_can_import_from_redis(image: str) -> None:
    program = "import kvgossip.tools.data.redis_import.importer, rich.progress; print('loaded')"
    assert "loaded" in run("docker", "run", "--rm", "--entrypoint", "python", image, "-c", program)


def test_a_hardened_container_runs_lua_scripts(start: Start) -> None:
    container = start("--env", "KVGOSSIP_REDIS_LISTEN=127.0.0.1:6379")
    until(lambda: _is_up(container), "the node answers", pause_s=0.5)
    program = "import redis; print(redis.Redis('127.0.0.1').eval('return 6 * 7', 0))"
    assert run("docker", "exec", container, "python", "-c", program).strip() == "42"


def test_image_metadata_is_complete(image: str) -> None:
    config = inspect(image)["Config"]
    assert isinstance(config, dict)
    assert config["User"] == "10001:10001"
    assert config["Entrypoint"] == ["kvgossip"]  # exec form: the node is process 1 and gets the signals
    assert config["Cmd"] == ["serve"]
    assert config["StopSignal"] == "SIGTERM"
    assert config["Volumes"] == {"/data": {}}
    assert config["Healthcheck"]["Test"] == ["CMD", "kvgossip", "status", "--local", "-o", "plain"]
    labels = {
        name.rpartition(".")[2] for name in config["Labels"] if name.startswith("org.opencontainers.image.")
    }
    assert labels == {"title", "description", "licenses", "version", "revision", "created"}
    assert set(config["ExposedPorts"]) == {"6379/tcp", "7700/tcp", "7701/tcp"}
    assert not any(variable.startswith("KVGOSSIP_REDIS_LISTEN=") for variable in config["Env"])


def test_node_runs_unprivileged_and_writes_only_to_its_volume(start: Start) -> None:
    container = start()
    until(lambda: _is_up(container), "the node answers", pause_s=0.5)
    status = run("docker", "exec", container, "cat", "/proc/1/status")
    assert "Uid:\t10001\t10001\t10001\t10001" in status
    assert "CapEff:\t0000000000000000" in status
    diff = run("docker", "diff", container)
    assert not diff.strip(), f"written outside of the volume: {diff}"
    assert run("docker", "exec", container, "ls", "/data").split()


def test_a_published_port_refuses_clients_until_the_variable_that_it_names_is_set(start: Start) -> None:
    closed = start("--publish", "127.0.0.1::7700")
    until(lambda: _is_up(closed), "the node answers", pause_s=0.5)
    reply = Api(published_port(closed)).get("greeting")
    assert reply.status == 403
    (variable,) = re.findall(r"KVGOSSIP_\w+=\w+", reply.json()["detail"])
    assert variable in section(read("docs/operations/containers.md"), "Running a single container")
    until(lambda: variable in _log(closed), "the log names it too")
    opened = start("--publish", "127.0.0.1::7700", "--env", variable)
    until(lambda: _is_up(opened), "the node answers", pause_s=0.5)
    assert Api(published_port(opened)).put("greeting", "hello").status == 201


def test_a_container_without_a_secret_invites_another(start: Start) -> None:
    first = start()
    until(lambda: _is_up(first), "the node answers", pause_s=0.5)
    (invitation,) = re.findall(r"--invitation (\S+)", run("docker", "exec", first, "kvgossip", "invite"))
    second = start("--env", f"KVGOSSIP_INVITATION={invitation}")
    until(lambda: _is_up(second), "the invited node answers", pause_s=0.5)
    run("docker", "exec", second, "kvgossip", "check", "--members", "2", "--wait", "60")


def test_the_health_check_turns_healthy_and_imports_nothing_heavy(start: Start) -> None:
    container = start("--health-interval", "1s")
    until(lambda: _health(container) == "healthy", "the health check says healthy", pause_s=0.5)
    assert _is_up(container)
    imported = run(
        *("docker", "exec", container, "python", "-X", "importtime", "-c"),
        "import sys, kvgossip.cli.main as main; main.main(['status', '-o', 'plain']);"
        " print(*sorted({name.partition('.')[0] for name in sys.modules}))",
    )
    assert not {"aiohttp", "sqlite3", "rich", "asyncio"} & set(imported.splitlines()[-1].split())


def test_the_health_check_fails_for_a_node_that_is_frozen(start: Start) -> None:
    container = start("--health-interval", "1s", "--health-retries", "1")
    until(lambda: _health(container) == "healthy", "the health check says healthy", pause_s=0.5)
    run("kill", "-STOP", run("docker", "inspect", "--format", "{{.State.Pid}}", container).strip())
    until(lambda: _health(container) == "unhealthy", "the health check says unhealthy", pause_s=0.5)


def test_an_idle_container_holds_at_most_70_mib(start: Start) -> None:
    container = start()
    until(lambda: _is_up(container), "the node answers", pause_s=0.5)
    assert memory_mib(container) <= IDLE_MIB_MAX


def test_sigterm_stops_a_node_gracefully(start: Start) -> None:
    container = start()
    until(lambda: _is_up(container), "the node answers", pause_s=0.5)
    run("docker", "stop", "--time", "30", container)
    state = inspect(container)["State"]
    assert isinstance(state, dict)
    assert state["ExitCode"] == 0
    assert '"event": "node-stopped"' in _log(container)
    assert "stop-hung" not in _log(container)


def _is_up(container: str) -> bool:
    return attempt("docker", "exec", container, "kvgossip", "status", "-o", "plain").returncode == 0


def _health(container: str) -> str:
    return run("docker", "inspect", "--format", "{{.State.Health.Status}}", container).strip()


def _log(container: str) -> str:
    output = attempt("docker", "logs", container)
    return output.stdout + output.stderr
