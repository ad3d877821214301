"""Running nodes follow their hosts' addresses, and every address that they print can be used."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.faults.virtual_hosts import Machine, converged, machines
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

LIST_SENTINELS = """
import redis
print(redis.Redis("198.18.0.1").execute_command("SENTINEL", "SENTINELS", "mymaster"))
"""
WRITE_AND_READ = """
import asyncio, kvgossip
url = "[fe80::2%eth0]:7700"
kvgossip.Client(url).set("key", "value")
async def read():
    async with kvgossip.AsyncClient(url) as client:
        print(await client.get("key"))
asyncio.run(read())
"""


def python(machine: Machine, code: str) -> str:
    return subprocess.check_output(
        ["ip", "netns", "exec", machine.namespace, sys.executable, "-c", code], text=True
    )


def ip(machine: Machine, command: str) -> str:
    words = ["ip", "-n", machine.namespace, *command.split()]
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


def renumber(machine: Machine, address: str) -> None:
    ip(machine, "-4 address flush dev eth0")
    ip(machine, f"address add {address}/24 dev eth0")
    machine.address = address


def members(machine: Machine, *flags: str) -> dict[str, dict[str, Any]]:
    done = machine.run("members", "-o", "json", *flags)
    listed = json.loads(done.stdout)["members"] if done.returncode == 0 else []
    return {member["name"]: member for member in listed}


def wait_for_addresses(machine: Machine, *hosts: Machine, url: str = "127.0.0.1:7700") -> None:
    expected = {host.host_name: (f"{host.address}:7701", f"{host.address}:7700", "alive") for host in hosts}

    def is_current() -> bool:
        seen = members(machine, "--url", url)
        return {
            name: (member["peer"], member["api"], member["state"]) for name, member in seen.items()
        } == expected

    until(is_current, f"{machine.host_name} sees {expected}")


@pytest.mark.parametrize("seeds", ["198.18.0.1,198.18.0.2", "vm1,vm2"], ids=["addresses", "stale-names"])
def test_hosts_that_swap_addresses_connect_again(tmp_path: Path, seeds: str) -> None:
    with machines(tmp_path, ("vm1", "vm2"), hosts="{0} vm1\n{1} vm2") as (first, second):
        for machine in first, second:
            machine.serve_open("--listen", "0.0.0.0:7700", "--seeds", seeds, "--peer-listen", "0.0.0.0:7701")
        converged([first, second])
        renumber(first, "198.18.0.2")
        renumber(second, "198.18.0.1")
        for machine in first, second:
            assert machine.run("set", machine.host_name, "1").returncode == 0
        for machine in first, second:
            wait_for_addresses(machine, first, second)
        converged([first, second])


@pytest.fixture(params=["plaintext", "tls"])
def secret_flags(request: pytest.FixtureRequest, tmp_path: Path) -> list[str]:
    (secret := tmp_path / "secret").write_text("a secret of sufficient length")
    secret.chmod(0o600)
    return ["--secret-file", str(secret)] if request.param == "tls" else []


def test_ports_on_an_interface_move_to_its_new_address(tmp_path: Path, secret_flags: list[str]) -> None:
    flags = ["--listen", "eth0:7700", "--peer-listen", "eth0:7701", "--redis-listen", "eth0:6379"]
    flags += ["--seeds", "198.18.0.1", *secret_flags]
    with machines(tmp_path, ("vm1", "vm2")) as (first, second):
        for machine in first, second:
            machine.serve_open(*flags)
        wait_for_addresses(first, first, second, url="198.18.0.1:7700")
        renumber(second, "198.18.0.9")
        wait_for_addresses(first, first, second, url="198.18.0.9:7700")
        wait_for_addresses(first, first, second, url="198.18.0.1:7700")

        def listening() -> set[str]:
            lines = subprocess.check_output(
                ["ip", "netns", "exec", second.namespace, "ss", "-Hltn"], text=True
            )
            return {line.split()[3] for line in lines.splitlines()}

        until(lambda: listening() == {f"198.18.0.9:{port}" for port in (7700, 7701, 6379)}, "all ports moved")
        until(lambda: "198.18.0.9" in python(first, LIST_SENTINELS), ignoring=subprocess.CalledProcessError)
        assert not second.events("activity-failed")


def test_link_local_addresses_work_in_every_flag(tmp_path: Path, secret_flags: list[str]) -> None:
    with machines(tmp_path, ("vm1", "vm2", "vm3")) as hosts:
        first, second, third = hosts
        for number, machine in enumerate(hosts, start=1):
            ip(machine, f"address add fe80::{number}/64 dev eth0 nodad")
            machine.address = host = f"[fe80::{number}%eth0]"
            flags = [
                "--listen",
                f"{host}:7700",
                "--peer-listen",
                f"{host}:7701",
                "--redis-listen",
                f"{host}:6379",
            ]
            if machine is second:
                flags += ["--seeds", f"{first.address}:7701", "--advertise-peer", f"{host}:7701"]
            machine.serve_open(*flags, *secret_flags)
        wait_for_addresses(third, first, second, url=f"{first.address}:7700")
        until(
            lambda: (
                third.run("join", f"{first.address}:7701", "--url", f"{third.address}:7700").returncode == 0
            )
        )
        for url in ("[fe80::2%eth0]:7700", "http://[fe80::2%eth0]:7700", "http://[fe80::2%25eth0]:7700"):
            wait_for_addresses(first, *hosts, url=url)
        assert first.run("diff", "[fe80::1%eth0]:7700", "[fe80::2%eth0]:7700").returncode == 0
        assert "value" in python(first, WRITE_AND_READ)
        second.kill()
        forget = ("forget", f"{second.address}:7701", "--url", f"{first.address}:7700")
        until(lambda: "forgotten: vm2" in first.run(*forget).stdout, "it is forgotten by its address")


@pytest.mark.parametrize(
    "flags", [("--peer-listen", "eth0:7701"), ("--seeds", "fd79::2")], ids=["eth0", "route"]
)
def test_stable_address_is_preferred(tmp_path: Path, flags: tuple[str, ...]) -> None:
    with machines(tmp_path, ("vm1",)) as (machine,):
        ip(machine, "address flush dev eth0 scope global")
        sysctl = "echo 2 > /proc/sys/net/ipv6/conf/eth0/use_tempaddr"
        subprocess.run(["ip", "netns", "exec", machine.namespace, "sh", "-c", sysctl], check=True)
        ip(machine, "address add fd79::1/64 dev eth0 mngtmpaddr nodad")
        ip(machine, "address add fd79::dead/64 dev eth0 preferred_lft 0 nodad")
        until(lambda: ip(machine, "-6 address show temporary -tentative"), "it has a temporary address")
        machine.serve_open(*flags)
        assert until(lambda: members(machine))["vm1"]["peer"] == "[fd79::1]:7701"
