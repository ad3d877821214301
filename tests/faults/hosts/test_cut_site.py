"""An application keeps working at its site when the link to the other site is cut."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from kvgossip import Client
from kvgossip.client.errors import RequestError, UnreachableError
from tests.faults.conftest import need
from tests.faults.virtual_hosts import Machine, machines
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

API_PORT = 8700


def test_no_request_fails_if_the_link_is_cut_after_the_sites_node_has_restarted(tmp_path: Path) -> None:
    need("iptables")
    with machines(tmp_path, ["near", "far"]) as (near, far), ExitStack() as stack:
        urls = near_url, far_url = [f"http://{each.address}:{API_PORT}" for each in (near, far)]
        _serve(near, seed=far)
        _serve(far, seed=near)
        stack.enter_context(_connecting_from(near))  # only now, or the shared fork server could start there
        until(lambda: _has_two_members(near_url) and _has_two_members(far_url))
        # The follower has its own client, so that neither brings the other back.
        with Client(urls) as kv, Client(urls) as other, other.follow("sales/") as sales:
            near.process.terminate()
            near.process.wait(DEADLINE_S)
            kv.set("sales/0", "x")
            until(lambda: "0" in sales, "the follower has failed over")
            with kv.keep_alive("tills/1", "open", ttl=6):
                _serve(near, seed=far)
                until(lambda: kv._pool.node_order.first.redacted == sales._tracker.source.url == near_url)

                _iptables(near, f"-A INPUT -s {far.address} -j DROP")
                _iptables(near, f"-A OUTPUT -d {far.address} -j DROP")
                with Client(far_url, timeout=0.2) as across, pytest.raises(UnreachableError):
                    across.get("sales/0")
                sold = [0]

                def sell() -> bool:
                    number = len(sold)
                    assert kv.get(f"sales/{number - 1}") == "x"
                    kv.set(f"sales/{number}", "x")
                    assert kv.counter("total").add() == number
                    sold.append(number)
                    return number >= 20 and "down" in near.run("members", "--url", near_url).stdout

                until(sell, "the site's node has declared the other one down")
                until(lambda: len(sales) == len(sold))
                kv.delete("tills/1")
                until(lambda: kv.get("tills/1"), "the keep-alive works at the site")

        _iptables(near, "-F")
        with Client(far_url) as across:
            until(lambda: len(list(across.list("sales/"))) == len(sold), "the other site has every sale")


def _serve(machine: Machine, *, seed: Machine) -> None:
    listen = ("--listen", f"{machine.address}:{API_PORT}", "--peer-listen", f"{machine.address}:7701")
    machine.serve_open(*listen, "--zone", machine.host_name, "--seeds", f"{seed.address}:7701")


def _has_two_members(url: str) -> bool:
    try:
        with Client(url) as kv:
            return kv.set("config", "fixed", replicas=2).replicas == 2
    except RequestError:
        return False


def _iptables(machine: Machine, arguments: str) -> None:
    command = ["ip", "netns", "exec", machine.namespace, "iptables", "-w", *arguments.split()]
    subprocess.run(command, check=True)


@contextmanager
def _connecting_from(machine: Machine) -> Iterator[None]:
    """Move this thread, and the threads that it starts, into the machine's network namespace."""
    with (
        Path("/proc/thread-self/ns/net").open() as own,
        Path("/run/netns", machine.namespace).open() as other,
    ):
        os.setns(other, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(own, os.CLONE_NEWNET)
