"""The README's Docker commands build the image and start a cluster, in a copy of the checkout."""

import os
import shutil
from pathlib import Path

import pytest

from tests.docker.cluster import NODES, Cluster
from tests.docker.engine import BUILD_TIMEOUT_S, DOCKER, ROOT, attempt, base_image, cannot_run, run
from tests.docs.markdown import read, scripts, section

pytestmark = pytest.mark.docker


@pytest.mark.usefixtures("image")  # provides the base image and the wheels, so that no registry is needed
def test_one_command_starts_a_cluster_that_replicates(tmp_path: Path) -> None:
    if attempt("docker", "compose", "version").returncode:
        cannot_run("the Compose plugin of docker is not installed")
    checkout = shutil.copytree(
        ROOT, tmp_path / "checkout", ignore=shutil.ignore_patterns(".*", "venv", "__pycache__")
    )
    shutil.copy(ROOT / ".dockerignore", checkout)
    cluster, number = Cluster(), os.getpid()
    project = f"{cluster.project}-readme"
    environment = cluster.environment | {
        "COMPOSE_PROJECT_NAME": project,
        "IMAGE": project,
        "BASE": base_image(),
        "PEER_SUBNET": f"10.{133 + number // 250 % 40}.{number % 250}.0/24",
        "ALLOW_FAULTS": "",
    }
    (block,) = scripts(section(read("README.md"), "Run a cluster in Docker"))
    for port, name in enumerate(NODES, 7711):
        block = block.replace(f"127.0.0.1:{port}", cluster.api(name).address)

    def paste(commands: str) -> str:
        return run(
            "bash", "-ec", f'cd "$0"\n{commands}', checkout, env=environment, timeout_s=BUILD_TIMEOUT_S
        )

    try:
        assert paste(block).splitlines()[-1] == "hello"
        status = run(DOCKER / "partition.sh", "status", env=environment)
        assert status.splitlines() == [f"{name}: connected" for name in NODES]
    finally:
        paste("docker compose down -v")
        attempt("docker", "image", "rm", project)
