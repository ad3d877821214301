"""Tests links under a real network partition, if this host allows network namespaces."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.conftest import cannot_run
from tests.waiting import DEADLINE_S

NAMESPACE = ("unshare", "--net", "--map-root-user")
ROOT = Path(__file__).parents[2]


def can_partition() -> bool:
    if not all(shutil.which(tool) for tool in ("unshare", "ip", "iptables", "tc")):
        return False
    probe = "ip link set lo up && iptables -A OUTPUT -p udp -j DROP"
    return subprocess.run([*NAMESPACE, "sh", "-c", probe], capture_output=True).returncode == 0


@pytest.mark.linux
@pytest.mark.slow
def test_links_survive_a_partition_and_low_bandwidth() -> None:
    if not can_partition():
        cannot_run("cannot create a network namespace with a packet filter")
    setup = "ip link set lo mtu 1500 && ip link set lo up"
    script = f"{setup} && {sys.executable} -m tests.runtime.partitioned_network"
    done = subprocess.run(
        [*NAMESPACE, "sh", "-c", script], cwd=ROOT, capture_output=True, text=True, timeout=2 * DEADLINE_S
    )
    assert done.stdout.strip() == "ok", done.stderr
