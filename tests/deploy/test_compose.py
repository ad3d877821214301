"""docker/compose.yaml: what can be checked without a Docker engine."""

import os
import subprocess
from dataclasses import fields
from pathlib import Path

import pytest

from kvgossip.cli.flags.arguments import timeout_s
from kvgossip.config import Tuning
from scripts import generate_compose
from tests.deploy.documents import DOCKER, at, load, mapping

SERVICES = mapping(at(load(DOCKER / "compose.yaml"), "services"))


def test_an_empty_node_waits_for_its_seeds_and_is_not_reported_unhealthy_meanwhile() -> None:
    for name in ("n1", "n2", "n3", "n4", "n5", "node"):
        wait_s = timeout_s(str(at(SERVICES[name], "environment", "KVGOSSIP_WAIT_FOR_SEEDS")))
        assert 30 < wait_s < timeout_s(str(at(SERVICES[name], "healthcheck", "start_period")))


def test_every_node_serves_the_redis_protocol_on_a_loopback_port_of_its_own() -> None:
    published = {f"n{number}": f"${{N{number}_REDIS_PORT:-779{number}}}" for number in range(1, 6)}
    for name, port in (published | {"node": ""}).items():
        assert at(SERVICES[name], "environment", "KVGOSSIP_REDIS_LISTEN") == ":6379"
        assert at(SERVICES[name], "ports", 1) == f"${{PUBLISH:-127.0.0.1}}:{port}:6379"


def test_sentinel_clients_get_the_published_port_or_the_name_of_the_container() -> None:
    for name in ("n1", "n2", "n3", "n4", "n5"):
        port = str(at(SERVICES[name], "ports", 1)).partition("}:")[2].removesuffix(":6379")
        advertised = at(SERVICES[name], "environment", "KVGOSSIP_ADVERTISE_REDIS")
        assert advertised == f"${{REDIS_HOST:-127.0.0.1}}:{port},clients={name}:6379"
        assert at(SERVICES[name], "environment", "KVGOSSIP_REDIS_MASTER") == "${REDIS_MASTER:-shared}"
    assert at(SERVICES["node"], "environment", "KVGOSSIP_REDIS_MASTER") == "self"


def test_every_tuning_variable_is_passed_on_to_every_node() -> None:
    expected = {f"KVGOSSIP_TUNING_{tunable.name.upper()}": None for tunable in fields(Tuning)}
    for name in ("n1", "n2", "n3", "n4", "n5", "node"):
        environment = mapping(at(SERVICES[name], "environment"))
        assert {key: value for key, value in environment.items() if "_TUNING_" in key} == expected
        assert environment["KVGOSSIP_ANTI_ENTROPY_INTERVAL"] is None


@pytest.mark.parametrize(
    "edit", ["", "KVGOSSIP_TUNING_FANOUT, KVGOSSIP_TUNING_GONE,"], ids=["missing", "extra"]
)
def test_an_outdated_tuning_list_fails_the_check_until_it_is_generated(
    edit: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    current, copy = (DOCKER / "compose.yaml").read_text(), tmp_path / "compose.yaml"
    outdated = current.replace("KVGOSSIP_TUNING_FANOUT,", edit)
    copy.write_text(outdated)
    assert generate_compose.main(["--check"], copy) == 1
    assert "run `make generate`" in capsys.readouterr().out
    assert copy.read_text() == outdated
    assert generate_compose.main([], copy) == 0
    assert copy.read_text() == current
    assert generate_compose.main(["--check"], copy) == 0


def test_a_file_without_the_tuning_list_fails_the_check(tmp_path: Path) -> None:
    (copy := tmp_path / "compose.yaml").write_text("services: {}\n")
    with pytest.raises(SystemExit, match="exactly once"):
        generate_compose.main(["--check"], copy)


def test_the_trial_cluster_allows_faults_and_scripts_unless_its_ports_are_published_elsewhere() -> None:
    assert at(load(DOCKER.parent / "compose.yaml"), "include", 0, "path", 2) == "docker/compose.trial.yaml"
    trial = load(DOCKER / "compose.trial.yaml")
    for name in ("n1", "n2", "n3", "n4", "n5", "node"):
        faults, scripts = (at(trial, "services", name, "environment", index) for index in (0, 1))
        assert faults == "${PUBLISH:+UNUSED_}KVGOSSIP_ALLOW_FAULTS=${ALLOW_FAULTS:-true}"
        assert scripts == "${PUBLISH:+UNUSED_}KVGOSSIP_REDIS_SCRIPTS=${REDIS_SCRIPTS:-always}"


@pytest.mark.parametrize("size", ["", "0", "-3", "09", "three", "--help"])
def test_an_invalid_cluster_size_is_rejected(size: str) -> None:
    result = subprocess.run(["bash", DOCKER / "up.sh", size], capture_output=True, text=True, check=False)
    assert result.returncode == 2
    assert result.stderr.startswith("usage: docker/up.sh NODES")


def test_no_profile_hides_the_extra_nodes_from_down() -> None:
    assert "profiles" not in mapping(SERVICES["node"])
    assert "scale" not in mapping(SERVICES["node"]), "Compose v1 rejects it beside deploy.replicas"
    assert at(SERVICES["node"], "deploy", "replicas") == 0
    assert at(SERVICES["node"], "deploy", "mode") == "replicated", "podman-compose ignores replicas otherwise"


FAKE_DOCKER = """#!/bin/sh
echo "$*" >>"$0.log"
case $* in
    *"kvgossip members"*) printf '%s\\talive\\n' $MEMBERS ;;
    *"kvgossip check"*) exit "$CHECK_CODE" ;;
    *"ps --services") printf '%s\\n' $RUNNING ;;
    *"ps --all --quiet node") seq "$EXTRA" | sort ;;
    *"ps --quiet n1 "*) for name in $RUNNING; do case "$* " in *" $name "*) echo "$name" ;; esac; done ;;
    *"ps --quiet"*) echo "$4" ;;
    "compose up"*) echo "variables: $IMAGE,$CLUSTER,$PEER_SUBNET" >>"$0.log" ;;
    *.Config.Image*) echo shop:1 ;;
    *.Config.Env*) printf '%s\\n' KVGOSSIP_CLUSTER=shop KVGOSSIP_PEER_LISTEN=10.1.2.0/24:7701 ;;
    inspect*) echo "node-$4" ;;
    logs*) echo "$NODE_LOG" >&2 ;;
esac
"""
FIVE = "n1 n2 n3 n4 n5"
NODE_LEFT = '{{"event": "node-left", "peers": {peers}, "unshared": {unshared}}}'


def resize(directory: Path, size: int, *options: str, **variables: str) -> tuple[int, str]:
    """Run up.sh with ``FAKE_DOCKER``, and return its exit code and its Docker commands."""
    (directory / "docker").write_text(FAKE_DOCKER)
    (directory / "docker").chmod(0o755)
    environment = {"PATH": f"{directory}:{os.environ['PATH']}", **variables}
    result = subprocess.run(["bash", DOCKER / "up.sh", str(size), *options], env=environment, check=False)
    return result.returncode, (directory / "docker.log").read_text()


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("size", [3, 5, 9])
@pytest.mark.parametrize("running", [FIVE, "n2 n3", "node"])
def test_a_running_cluster_keeps_its_containers_and_network(tmp_path: Path, size: int, running: str) -> None:
    left = NODE_LEFT.format(peers=2, unshared=0)
    code, log = resize(
        tmp_path, size, MEMBERS=FIVE, RUNNING=running, EXTRA="1", CHECK_CODE="0", NODE_LOG=left
    )
    assert code == 0
    starts = [set(line.split()) for line in log.splitlines() if line.startswith("compose up")]
    assert {"--no-build", "--no-recreate"} <= set.intersection(*starts)
    assert log.count("variables: shop:1,shop,10.1.2.0/24\n") == len(starts)


@pytest.mark.linux
@pytest.mark.parametrize(
    ("running", "option"),
    [("", "--quiet-pull"), ("grafana", "--quiet-pull"), (FIVE, "--build"), (FIVE, "--force-recreate")],
)
def test_a_first_start_or_an_option_lets_compose_build_and_recreate(
    tmp_path: Path, running: str, option: str
) -> None:
    code, log = resize(tmp_path, 5, option, MEMBERS=FIVE, RUNNING=running, EXTRA="0", CHECK_CODE="0")
    assert code == 0
    assert f"compose up --wait {option} {FIVE}\nvariables: ,,\n" in log


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("has_converged", [False, True])
@pytest.mark.parametrize(
    ("size", "cluster", "surplus"),
    [
        pytest.param(3, (FIVE, FIVE, 0), ["n4", "n5"], id="named"),
        pytest.param(1, ("n1 n2", "n1", 0), ["n2"], id="stopped"),
        pytest.param(1, ("n1", "n1 n2", 0), ["n2"], id="unknown-to-n1"),
        pytest.param(14, (FIVE, FIVE, 10), ["node-10"], id="extra"),
        pytest.param(4, (FIVE, FIVE, 1), ["node-1", "n5"], id="both"),
        pytest.param(7, (FIVE, FIVE, 1), [], id="growing"),
    ],
)
def test_a_cluster_shrinks_only_if_all_its_nodes_have_converged(
    tmp_path: Path, size: int, cluster: tuple[str, str, int], surplus: list[str], has_converged: bool
) -> None:
    members, running, extra = cluster
    code, log = resize(
        tmp_path,
        size,
        MEMBERS=members,
        RUNNING=running,
        EXTRA=str(extra),
        CHECK_CODE="0" if has_converged else "5",
        NODE_LOG=NODE_LEFT.format(peers=2, unshared=0),
    )
    assert (code == 0) == has_converged
    before, check, after = log.partition(f"check --members {size + len(surplus)} ")
    assert check
    assert not extra or f"--scale node={max(extra, size - 5)} " in before
    assert not {"stop", "rm", "forget"} & set((before if has_converged else log).split())
    stopped = [line.split()[-1] for line in after.splitlines() if "stop" in line.split()]
    removed = [line.split()[-1] for line in after.splitlines() if line.startswith("rm ")]
    assert stopped == removed == (surplus if has_converged else [])


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize(("extra", "first"), [("0", "n4"), ("2", "node-1")])
@pytest.mark.parametrize(
    "node_log",
    [NODE_LEFT.format(peers=2, unshared=10), NODE_LEFT.format(peers=0, unshared=0), ""],
    ids=["unconfirmed", "alone", "killed"],
)
def test_a_node_whose_handoff_fails_is_kept(tmp_path: Path, extra: str, first: str, node_log: str) -> None:
    code, log = resize(
        tmp_path, 3, MEMBERS=FIVE, RUNNING=FIVE, EXTRA=extra, CHECK_CODE="0", NODE_LOG=node_log
    )
    assert code == 1
    changes = [line for line in log.splitlines() if {"stop", "start", "rm", "forget"} & set(line.split())]
    assert changes == [f"stop {first}", f"start {first}"]
