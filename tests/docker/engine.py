"""Locates the Docker engine and Compose, runs their commands, and builds the image under test."""

import json
import os
import re
import shutil
import subprocess
import warnings
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import NoReturn

from tests.waiting import DEADLINE_S

ROOT = Path(__file__).parents[2]
DOCKER = ROOT / "docker"
IMAGE = "kvgossip-tested"
BUILD_TIMEOUT_S = 600.0


def cannot_run(reason: str) -> NoReturn:
    """Skip the test with a warning, or fail it if ``CI=true``."""
    import pytest  # the benchmarks use this module too, and must run without it

    if os.environ.get("CI") == "true":
        pytest.fail(f"the tests on Docker cannot run here: {reason}")
    warnings.warn(f"THE TESTS ON DOCKER DID NOT RUN: {reason}", stacklevel=3)
    pytest.skip(reason)


def need_engine() -> None:
    """Require a running engine, Compose, and the ability to set iptables rules in containers."""
    if shutil.which("docker") is None:
        cannot_run("docker is not installed")
    result = subprocess.run(
        ["docker", "info"], capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    if result.returncode:
        cannot_run(f"no Docker engine answers: {result.stderr.strip()}")
    if find_compose() is None:
        cannot_run("neither docker compose nor docker-compose is installed")
    if os.geteuid() != 0:
        cannot_run("rules in the containers' namespaces need root")
    for program in ("nsenter", "iptables"):
        if shutil.which(program) is None:
            cannot_run(f"{program} is not installed")


@cache
def find_compose() -> tuple[str, ...] | None:
    """``COMPOSE`` in the environment, the plugin of docker, or docker-compose; None if there is none."""
    named = os.environ.get("COMPOSE")
    candidates = [tuple(named.split())] if named else [("docker", "compose"), ("docker-compose",)]
    for command in candidates:
        if shutil.which(command[0]) is None:
            continue
        result = subprocess.run([*command, "version"], capture_output=True, timeout=DEADLINE_S, check=False)
        if result.returncode == 0:
            return command
    return None


def run(
    *command: object,
    env: Mapping[str, str] | None = None,
    timeout_s: float = DEADLINE_S,
) -> str:
    """The stdout of a command that must end with 0."""
    result = attempt(*command, env=env, timeout_s=timeout_s)
    assert result.returncode == 0, f"{' '.join(map(str, command))}: {result.stdout}{result.stderr}"
    return result.stdout


def attempt(
    *command: object,
    env: Mapping[str, str] | None = None,
    timeout_s: float = DEADLINE_S,
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(part) for part in command],
        capture_output=True,
        text=True,
        cwd=ROOT,
        env={**os.environ, **(env or {})},
        timeout=timeout_s,
        check=False,
    )


def inspect(name: str) -> dict[str, object]:
    """Return the output of ``docker inspect`` for an image, container, volume or network."""
    found = json.loads(run("docker", "inspect", name))
    assert isinstance(found, list)
    document = found[0]
    assert isinstance(document, dict)
    return document


def remove_stale_projects(prefix: str) -> None:
    """Remove the leftovers of killed test runs: projects named ``prefix`` plus the PID of a dead process."""
    label = "com.docker.compose.project"
    for kind, removal in (
        ("container", ("rm", "--force", "--volumes")),
        ("network", ("rm",)),
        ("volume", ("rm",)),
    ):
        listing = ("ls", "--all") if kind == "container" else ("ls",)
        name = "{{.Name}}" if kind == "volume" else "{{.ID}}"
        template = f'{{{{.Label "{label}"}}}} {name}'
        for line in run(
            "docker", kind, *listing, "--filter", f"label={label}", "--format", template
        ).splitlines():
            project, _, found = line.partition(" ")
            process = project.removeprefix(prefix).partition("-")[0]
            if project.startswith(prefix) and not Path("/proc", process).exists():
                run("docker", kind, *removal, found)


def image_bytes(image: str) -> int:
    return int(run("docker", "image", "inspect", "--format", "{{.Size}}", image))


def memory_mib(container: str) -> float:
    """Return the container's memory usage according to ``docker stats``."""
    output = run("docker", "stats", "--no-stream", "--format", "{{.MemUsage}}", container)
    used = re.match(r"([0-9.]+)([KMG]i?B)", output)
    assert used is not None, output
    return float(used[1]) * {"K": 1 / 1_024, "M": 1.0, "G": 1_024.0}[used[2][0]]


def build_image() -> str:
    """Build the image without a registry. The base image is cached between runs."""
    run(DOCKER / "build.sh", "--no-registry", env={"TAG": IMAGE}, timeout_s=BUILD_TIMEOUT_S)
    return IMAGE


def base_image() -> str:
    return os.environ.get("BASE") or run(DOCKER / "base-image.sh", timeout_s=BUILD_TIMEOUT_S).strip()
