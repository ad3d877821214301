"""A head office and two branches from one template: the same host name and the same private address."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.faults.command_lines import serve, succeed
from tests.faults.virtual_hosts import Machine, machines
from tests.forked_process import with_host_name
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

APPLICATION = """
import sys
from kvgossip import Client

with Client(credentials_file=sys.argv[1]) as kv:
    for key in map(str.strip, sys.stdin):
        kv.set(key, "sold")
        assert (kv.get(key), kv.get("app/price")) == ("sold", "5")
        print("ok", flush=True)
"""


@contextmanager
def application(machine: Machine, credentials: Path) -> Iterator[Callable[[str], None]]:
    """Run one long-lived client on ``machine``. The result writes and reads a key, and fails if it does."""
    inside = ("ip", "netns", "exec", machine.namespace, *with_host_name(machine.host_name))
    with subprocess.Popen(
        [*inside, sys.executable, "-c", APPLICATION, credentials],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=machine.environment,
        text=True,
    ) as process:

        def sell(key: str) -> None:
            print(key, file=process.stdin, flush=True)
            assert process.stdout.readline() == "ok\n", f"a request for {key} failed"

        yield sell


def set_uplink(machine: Machine, office: Machine, *, is_cut: bool) -> None:
    for rule in (f"INPUT -s {office.address}", f"OUTPUT -d {office.address}"):
        words = f"iptables -w {'-A' if is_cut else '-D'} {rule} -j DROP".split()
        subprocess.run(["ip", "netns", "exec", machine.namespace, *words], check=True)


def test_branches_keep_every_key_and_fail_no_request_through_a_cut_and_restarts(tmp_path: Path) -> None:
    names, inside = ("office", "raspberrypi", "raspberrypi"), ("", "192.168.1.10", "192.168.1.10")
    with machines(tmp_path, names, inside=inside, forwards=False) as hosts, ExitStack() as stack:
        office, north, south = hosts
        admin = f"--credentials-file {office.directory}/kvgossip-data/default/security/admin.toml"
        check = f"kvgossip check --members 3 --wait 5m {admin}"
        succeed(office, "kvgossip init")
        nodes = [serve(office, "kvgossip serve --zone office")]
        for branch, zone in ((north, "north"), (south, "south")):
            nodes.append(serve(branch, f"{succeed(office, 'kvgossip invite').strip()} --zone {zone}"))
        succeed(office, f"kvgossip account add app --write app/ --save-credentials app.toml {admin}")
        succeed(office, f"kvgossip set app/price 5 {admin}")
        succeed(office, check)

        def members() -> dict[str, dict]:
            listed = json.loads(succeed(office, f"kvgossip members -o json {admin}"))
            return {member["zone"]: member for member in listed["members"]}

        replicas = {zone: member["replica"] for zone, member in members().items()}
        assert sorted(replicas) == ["north", "office", "south"]
        tills = [stack.enter_context(application(host, office.directory / "app.toml")) for host in hosts[1:]]
        sold = ["app/price"]

        def sell() -> None:
            for till in tills:
                sold.append(f"app/sales/{len(sold)}")
                till(sold[-1])

        sell()
        set_uplink(north, office, is_cut=True)
        until(lambda: sell() or members()["north"]["state"] == "down", "the office has noticed the cut")
        assert nodes[0].terminate() == 0
        sell()
        serve(office)
        for branch, node in zip((north, south), nodes[1:], strict=True):
            assert node.terminate() == 0
            serve(branch)
            sell()

        set_uplink(north, office, is_cut=False)
        succeed(office, check)
        assert {zone: member["replica"] for zone, member in members().items()} == replicas
        for host in hosts:
            listed = succeed(host, f"kvgossip list app/ --url https://127.0.0.1:7700 {admin}")
            assert listed.split() == sorted(sold)
