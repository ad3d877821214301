"""The trial cluster, in a copy of the checkout: the commands of the README and of the containers page."""

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docker.api import Api
from tests.docker.cluster import NODES, Cluster, wait_value
from tests.docker.engine import BUILD_TIMEOUT_S, ROOT, attempt, base_image, cannot_run, run
from tests.docker.load import load
from tests.docs.markdown import is_shown, read, scripts, section, steps

pytestmark = [pytest.mark.slow, pytest.mark.docker]

README = read("README.md")
(START, STARTED), *STORY = steps(section(README, "Run a cluster in Docker"))
PAGE = read("docs/operations/containers.md")


class TrialCluster(Cluster):
    """The top-level compose.yaml, with a project name, an image name, ports and a subnet of its own."""

    def __init__(self, checkout: Path) -> None:
        super().__init__()
        self._checkout, pid = checkout, os.getpid()
        self.project += "-readme"
        self.environment |= {
            "COMPOSE_PROJECT_NAME": self.project,
            "IMAGE": self.project,
            "BASE": base_image(),
            "PEER_SUBNET": f"10.{133 + pid // 250 % 40}.{pid % 250}.0/24",
            "ALLOW_FAULTS": "",
        }

    def paste(self, commands: str) -> str:
        """Run documented commands, all of which must succeed, and return their output."""
        commands = commands.replace("[7711-7715]", "{7711,7712,7713,7714,7715}")
        commands = re.sub(r"\b771([1-5])\b", lambda port: str(self._ports[f"n{port[1]}"]), commands)
        commands = re.sub(r"kvgossip(?=_clients|:latest)", self.project, commands)
        script = f'cd "$0"\ncurl() {{ command curl --fail "$@"; }}\n{commands}'
        return run("bash", "-ec", script, self._checkout, env=self.environment, timeout_s=BUILD_TIMEOUT_S)

    def replication(self) -> set[tuple[object, ...]]:
        """Return the mechanism, ``fanout`` and ``own_fanout`` of the nodes."""
        tunings = [api.status()["tuning"] for api in self.apis().values()]
        return {(each["mechanism"], each["fanout"], each["own_fanout"]) for each in tunings}

    def delivered(self, mechanism: str) -> int:
        """Return how many new entries a mechanism has delivered to the nodes since they started."""
        return sum(api.status()["received"][mechanism]["entries"] for api in self.apis().values())

    def starts(self, *names: str) -> set[str]:
        """Return the ID and the start time of each node's container."""
        containers = self.paste(f"docker compose ps --quiet {' '.join(names)}").split()
        return set(run("docker", "inspect", "--format", "{{.Id}}@{{.State.StartedAt}}", *containers).split())

    def follow(self, commands: str, shown: str) -> None:
        """Paste a step of the README once, and require the response that it shows."""
        output = self.paste(commands)
        assert is_shown(output, shown), f"{commands}printed:\n{output}"


@pytest.fixture(scope="module")
def trial(image: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TrialCluster]:
    """``image`` provides the base image and the wheels, so that no registry is needed."""
    if attempt("docker", "compose", "version").returncode:
        cannot_run("the Compose plugin of docker is not installed")
    checkout = tmp_path_factory.mktemp("trial") / "checkout"
    shutil.copytree(
        ROOT, checkout, ignore=shutil.ignore_patterns(".*", "venv", "build", "*.egg-info", "__pycache__")
    )
    shutil.copy(ROOT / ".dockerignore", checkout)
    cluster = TrialCluster(checkout)
    try:
        cluster.follow(START, f"{STARTED}…")  # a note on a link that is still opening may follow
        yield cluster
    finally:
        cluster.paste("docker compose down -v")
        attempt("docker", "image", "rm", cluster.project)


def test_the_story_gives_the_responses_shown_from_top_to_bottom(trial: TrialCluster) -> None:
    for commands, shown in STORY:
        assert trial.paste(commands).expandtabs() == shown, commands
    benchmark, _ = scripts(section(PAGE, "Partitioning the network"))
    assert "correct on all 5 nodes" in trial.paste(f"{benchmark.strip()} --keys 200 --duration 1s")
    trial.wait_converged()
    for api in trial.apis().values():
        assert api.get("cart").body == b"eggs"


def test_the_trial_cluster_gossips(trial: TrialCluster) -> None:
    assert trial.replication() == {("rumors", 2, 2)}
    before = trial.delivered("rumors")
    trial.api("n1").put("rumor", "heard")
    for api in trial.apis().values():
        wait_value(api, "rumor", "heard")
    assert trial.delivered("rumors") > before


def test_the_tour_finds_the_write_that_lost(trial: TrialCluster) -> None:
    (step,) = steps(section(read("docs/start/tour.md"), "See which write lost"))
    trial.follow(*step)


def test_the_containers_page_starts_from_the_cluster_of_the_readme() -> None:
    assert scripts(PAGE)[0] == START


def test_an_application_reaches_the_nodes_by_name(trial: TrialCluster) -> None:
    trial.paste(*scripts(section(PAGE, "Connecting an application")))
    wait_value(trial.api("n5"), "owner", "ada")


def test_a_killed_node_catches_up(trial: TrialCluster) -> None:
    kill, restart = scripts(section(PAGE, "Killing a node"))
    trial.paste(kill)
    trial.wait_state("n3", "down", seen_by=("n1",))
    assert trial.paste(restart).splitlines()[-1] == "grace"


def test_the_script_partitions_the_cluster(trial: TrialCluster) -> None:
    _, script = scripts(section(PAGE, "Partitioning the network"))
    assert "n1: drops packets from n3 n4 n5" in trial.paste(script)
    assert trial.partition("status").splitlines() == [f"{name}: connected" for name in NODES]


def test_the_host_plots_a_benchmark_of_the_cluster(trial: TrialCluster) -> None:
    (benchmark,) = scripts(section(PAGE, "Plotting a benchmark"))
    output = trial.paste(f'"{sys.executable}" -m {benchmark.strip()} --keys 200 --duration 1s')
    assert "correct on all 5 nodes" in output
    trial.paste("test -s heal.png")


def test_the_lab_reaches_every_node_but_a_foreign_page_cannot_inject_faults(trial: TrialCluster) -> None:
    first = trial.api("n1")
    assert first.request("GET", "/ui/lab").status == 200
    assert {member["api"] for member in first.members()} == {api.address for api in trial.apis().values()}
    for api in trial.apis().values():
        for origin in (
            f"http://{first.address}",
            f"http://{first.address}".replace("127.0.0.1", "localhost"),
        ):
            reply = api.request("DELETE", "/v1/faults", headers={"Origin": origin})
            assert (reply.status, reply.headers["Access-Control-Allow-Origin"]) == (200, origin)
        for origin in ("https://app.example", "http://127.0.0.1:1"):
            reply = api.request("POST", "/v1/faults", body=b'{"block": ["n1"]}', headers={"Origin": origin})
            assert reply.status == 403
        assert api.request("GET", "/v1/faults").json()["drop_to"] == []


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ("", "true"),
        ("ALLOW_FAULTS=false", "false"),
        ("PUBLISH=0.0.0.0", "false"),
        ("PUBLISH=0.0.0.0 ALLOW_FAULTS=true", "true"),
        ("COMPOSE_FILE=docker/compose.yaml", "false"),
    ],
)
def test_faults_are_on_by_default_only_in_the_trial_cluster_on_loopback(
    trial: TrialCluster, variables: str, expected: str
) -> None:
    config = json.loads(trial.paste(f"{variables} docker compose config --format json"))
    for name in (*NODES, "node"):
        assert config["services"][name]["environment"]["KVGOSSIP_ALLOW_FAULTS"] == expected


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ("", "true"),
        ("PUBLISH=0.0.0.0", "false"),
        ("PUBLISH=0.0.0.0 KVGOSSIP_OPEN_CLIENTS=true", "true"),
        ("COMPOSE_FILE=docker/compose.yaml", None),
        ("COMPOSE_FILE=docker/compose.yaml KVGOSSIP_OPEN_CLIENTS=true", "true"),
    ],
)
def test_clients_need_no_account_by_default_only_in_the_trial_cluster_on_loopback(
    trial: TrialCluster, variables: str, expected: str | None
) -> None:
    config = json.loads(trial.paste(f"{variables} docker compose config --format json"))
    for name in (*NODES, "node"):
        assert config["services"][name]["environment"].get("KVGOSSIP_OPEN_CLIENTS") == expected


def test_one_variable_changes_the_fanout_and_tuning_variables_reach_the_nodes(trial: TrialCluster) -> None:
    """The next test runs ``docker/up.sh`` without these variables."""
    (switch,) = scripts(section(PAGE, "Choosing the fan-out"))
    trial.api("n1").put("kept", "yes")
    trial.paste(f"export KVGOSSIP_TUNING_OWN_FANOUT=8\n{switch.replace('up --wait', 'up --wait --no-build')}")
    assert trial.replication() == {("rumors", 4, 8)}
    assert trial.api("n5").value("kept") == "yes"


def test_one_command_resizes_the_cluster_while_clients_write(trial: TrialCluster) -> None:
    """This leaves three nodes, so only the removal may follow. Six cover the same steps as nine."""
    (resize,) = scripts(section(PAGE, "Choosing the size"))
    assert f"`{resize.strip()}`" in README
    resize = f"unset IMAGE PEER_SUBNET\n{resize}"  # as in another shell
    five, three = trial.starts(*NODES), trial.starts(*NODES[:3])
    benchmark, _ = scripts(section(PAGE, "Partitioning the network"))
    with load(
        list(trial.apis().values()), "resize/up", retries=False, pause_s=0.2, overwrites=False
    ) as growing:
        growing.wait_writes(20)
        assert "converged: all 6 nodes" in trial.paste(resize.replace("9", "6"))
    assert trial.starts(*NODES) == five
    assert "correct on all 6 nodes" in trial.paste(f"{benchmark.strip()} --keys 200 --duration 1s")
    extra = Api(int(trial.paste("docker compose port node 7700").rpartition(":")[2]))
    apis = [*trial.apis().values(), extra]
    with load(apis, "resize/down", retries=False, pause_s=0.05, overwrites=False) as shrinking:
        shrinking.wait_writes(20)
        assert "converged: all 3 nodes" in trial.paste(resize.replace("9", "3"))
    assert trial.starts(*NODES) == three
    assert shrinking.errors, "the clients also wrote to the nodes that were removed"
    trial.paste("docker compose exec -T n1 kvgossip check --members 3 --wait 2m")
    stored = set(trial.paste("docker compose exec -T n1 kvgossip list resize/").split())
    assert not {*growing.acknowledged, *shrinking.acknowledged} - stored
    assert sorted(trial.paste("docker compose ps --services").split()) == ["n1", "n2", "n3"]
    reply = trial.api("n1").request("PUT", "/v1/kv/size?copies=all&max-wait=30", body=b"3")
    assert reply.headers["Kv-Copies"] == "3/3"


def test_down_removes_the_extra_nodes_too(trial: TrialCluster) -> None:
    trial.paste("docker compose up -d --no-build --no-deps --scale node=1 node")
    assert "node" in trial.paste("docker compose ps --services").split()
    trial.paste("docker compose down -v")
    for listing in ("ps --all", "volume ls", "network ls"):
        assert not trial.paste(
            f"docker {listing} -q --filter label=com.docker.compose.project={trial.project}"
        )
