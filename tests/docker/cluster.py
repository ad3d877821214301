"""Runs the cluster of docker/compose.yaml as a separate Compose project, and waits for its states."""

import os
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import cycle
from pathlib import Path
from random import SystemRandom
from typing import Final

from kvgossip.lab.local_cluster import PORTS, _is_free
from tests.convergence import Convergence, differing_at
from tests.docker.api import Api, NoResponse
from tests.docker.engine import DOCKER, IMAGE, find_compose, inspect, run
from tests.waiting import until

NODES: Final = ("n1", "n2", "n3", "n4", "n5")
PROJECT_PREFIX: Final = "kvgossiptest"
_PORTS = cycle(SystemRandom().sample(range(PORTS.start - 2_000, PORTS.start), 2_000))
"""Other suites run at the same time, and would take one of their own ports from a stopped container."""


def wait_value(api: Api, key: str, value: str) -> None:
    until(lambda: api.value(key) == value, f"{key} reads as {value!r}", ignoring=NoResponse)


def is_converged(apis: Sequence[Api]) -> Convergence:
    roots = {api.status()["root"] for api in apis}
    return Convergence(len(roots) == 1, lambda: differing_at(api.address for api in apis))


def is_formed_and_converged(apis: Sequence[Api]) -> bool | Convergence:
    """Return True if all nodes see each other as alive and have the same data."""
    return all(len(api.names("alive")) == len(apis) for api in apis) and is_converged(apis)


class Cluster:
    """Five nodes, ``n1`` to ``n5``, and any number of replicas of the service ``node``."""

    def __init__(
        self,
        image: str = IMAGE,
        *,
        secret_file: Path | None = None,
        override: Path | None = None,
        is_secure: bool = False,
    ) -> None:
        """``override`` is an extra Compose file. ``is_secure`` keeps the default secret, TLS and accounts."""
        pid = os.getpid()
        self.variant = (
            "" if is_secure else "compose.open.yaml" if secret_file is None else "compose.secret.yaml"
        )
        """The Compose file that disables security features, if any."""
        self._override = override
        self.project = f"{PROJECT_PREFIX}{pid}"
        self._ports, self.redis_ports = _free_ports(), _free_ports()
        self.environment = {
            "COMPOSE_PROJECT_NAME": self.project,
            "IMAGE": image,
            "PEER_SUBNET": f"10.{213 + pid // 250 % 40}.{pid % 250}.0/24",
            "ALLOW_FAULTS": "true",
            **{f"{name.upper()}_PORT": str(port) for name, port in self._ports.items()},
            **{f"{name.upper()}_REDIS_PORT": str(port) for name, port in self.redis_ports.items()},
        }
        if secret_file is not None:
            self.environment["SECRET_FILE"] = str(secret_file)
        if secret_file is not None or is_secure:  # separate from the cluster that most tests share
            self.project = self.environment["COMPOSE_PROJECT_NAME"] = f"{self.project}-secret"
            self.environment["PEER_SUBNET"] = f"10.{173 + pid // 250 % 40}.{pid % 250}.0/24"

    def compose(self, *arguments: object) -> str:
        command = find_compose()
        assert command is not None
        names = [name for name in ("compose.yaml", self.variant, self._override) if name]
        files = [word for name in names for word in ("-f", DOCKER / name)]
        return run(*command, *files, *arguments, env=self.environment)

    def up(self, *services: str) -> None:
        """Start ``services``, or all five nodes. This does not wait until they are ready."""
        self.compose("up", "-d", "--no-build", "--no-recreate", *services)

    def up_count(self, count: int) -> dict[str, Api]:
        """Start ``count`` nodes, and return their clients under the names that ``partition.sh`` uses."""
        named, extra = list(NODES[:count]), max(0, count - len(NODES))
        if extra:
            self.scale(extra)
        else:
            self.up(*named)
        names = [*named, *(f"node.{number}" for number in range(1, extra + 1))]
        apis = [*(self.api(name) for name in named), *(self.extra_apis() if extra else ())]
        return dict(zip(names, apis, strict=True))

    def scale(self, count: int) -> None:
        """Run ``count`` replicas of the service ``node``, in addition to the five, as 0.8.0 documented it."""
        self.compose(
            "--profile", "scale", "up", "-d", "--no-build", "--no-recreate", "--scale", f"node={count}"
        )

    def down(self) -> None:
        """Remove the containers, networks and volumes."""
        self.compose("--profile", "chaos", "down", "--volumes", "--timeout", "1")

    def containers(self, service: str) -> list[str]:
        """Return the IDs of the running containers of ``service``."""
        return self.compose("ps", "-q", service).split()

    def container(self, name: str) -> str:
        """Return the container ID of a node, whether or not it is running."""
        (found,) = run(
            "docker",
            *("ps", "--all", "--quiet", "--no-trunc"),
            *("--filter", f"label=com.docker.compose.project={self.project}"),
            *("--filter", f"label=com.docker.compose.service={name}"),
        ).split()
        return found

    def api(self, name: str) -> Api:
        return Api(self._ports[name])

    def apis(self) -> dict[str, Api]:
        return {name: self.api(name) for name in NODES}

    def extra_apis(self) -> list[Api]:
        """Return clients for the replicas of the service ``node``, which have ephemeral ports."""
        return [Api(published_port(container)) for container in self.containers("node")]

    def partition(self, *arguments: str) -> str:
        return run(DOCKER / "partition.sh", *arguments, env=self.environment)

    def wait_ready(self, *names: str) -> None:
        for name in names or NODES:
            until(self.api(name).is_ready, f"{name} is ready")

    def wait_converged(self, *, extra: int = 0) -> None:
        """Wait until all nodes see each other as alive and have the same data."""
        apis = [*self.apis().values(), *(self.extra_apis() if extra else ())]
        until(
            lambda: is_formed_and_converged(apis),
            f"{len(apis)} nodes are one cluster and hold the same",
            ignoring=NoResponse,
        )

    def wait_state(self, name: str, state: str, *, seen_by: Iterable[str]) -> None:
        for other in seen_by:
            api = self.api(other)
            until(
                partial(_has_name, api, name, state),
                f"{other} sees that {name} is {state}",
                ignoring=NoResponse,
            )

    def wait_healthy(self, name: str) -> None:
        """Wait until the container's health check passes."""
        command = ("docker", "inspect", "--format", "{{.State.Health.Status}}", self.container(name))
        until(lambda: run(*command).strip() == "healthy", f"{name} is healthy", pause_s=0.5)

    def recover(self) -> None:
        """Undo the previous test's faults: start all nodes, heal partitions, and wait for convergence."""
        if not all(api.is_ready() for api in self.apis().values()):
            self.up()
            for name in NODES:
                run("docker", "start", self.container(name))
        self.partition("heal")
        self.wait_converged()


def _free_ports() -> dict[str, int]:
    return {name: next(filter(_is_free, _PORTS)) for name in NODES}


def _has_name(api: Api, name: str, state: str) -> bool:
    return name in api.names(state)


def published_port(container: str) -> int:
    settings = inspect(container)["NetworkSettings"]
    assert isinstance(settings, dict)
    return int(settings["Ports"]["7700/tcp"][0]["HostPort"])
