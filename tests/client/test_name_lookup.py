"""A name lookup obeys the client's timeout, and slow DNS remains usable."""

import socket
import subprocess
import sys
import threading
import uuid

import pytest

from kvgossip import UnreachableError
from kvgossip.client.http import name_lookup
from tests.waiting import DEADLINE_S


class FakeDns:
    """Resolves one name, but only while ``responds`` is set."""

    def __init__(self):
        self.name = f"host-{uuid.uuid4().hex}"  # a node would reject an unknown name with a domain
        self.addresses = [("127.0.0.1", 1)]
        self.responds = threading.Event()
        self.lookup_count = 0
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host, *args, **kwargs):
        if host != self.name:
            return self._real(host, *args, **kwargs)
        self.lookup_count += 1
        assert self.responds.wait(DEADLINE_S)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", address) for address in self.addresses]

    def resolve(self, timeout_s=DEADLINE_S):
        return name_lookup.resolve(self.name, 80, timeout_s)


@pytest.fixture
def dns(monkeypatch):
    dns = FakeDns()
    monkeypatch.setattr(socket, "getaddrinfo", dns.getaddrinfo)
    yield dns
    dns.responds.set()


def test_requests_time_out_and_share_one_lookup(connect, dns):
    for _ in range(3):
        with pytest.raises(UnreachableError, match="DNS server") as caught:
            connect(f"http://{dns.name}", timeout=0.01).set("a", 1)
        assert not caught.value.maybe_applied
    assert dns.lookup_count <= 1


def test_every_address_is_tried(connect, dns, server):
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        dns.addresses = [refusing.getsockname(), ("127.0.0.1", server.port)]
        dns.responds.set()
        assert connect(f"http://{dns.name}").get("lookup/none", 1) == 1


def test_a_late_result_serves_while_the_next_lookup_is_slow(dns):
    with pytest.raises(TimeoutError):
        dns.resolve(0)
    dns.responds.set()
    dns.resolve()
    dns.responds.clear()
    assert dns.resolve(0) == dns.addresses


def test_working_dns_overrides_the_previous_result(dns):
    dns.responds.set()
    dns.resolve()
    dns.addresses = [("127.0.0.2", 1)]
    assert dns.resolve() == dns.addresses
    dns.addresses = []
    with pytest.raises(socket.gaierror):
        dns.resolve()


def test_only_names_count_toward_the_limit_on_threads(dns, monkeypatch):
    monkeypatch.setattr(name_lookup, "LOOKUPS_MAX", 0)
    for host in ("127.0.0.1", "::1", "fe80::1%eth0"):
        assert name_lookup.resolve(host, 80, 0) == [(host, 80)]
    with pytest.raises(OSError, match="other host names"):
        dns.resolve()


@pytest.mark.slow
def test_a_hung_lookup_delays_neither_a_forked_process_nor_the_exit():
    program = """if True:
        import asyncio, atexit, os, socket, threading, kvgossip
        from kvgossip.client.http.name_lookup import resolve
        socket.getaddrinfo = lambda *_: threading.Event().wait()
        try:
            asyncio.run(kvgossip.AsyncClient("http://node.test", timeout=0.01).get("a"))
        except kvgossip.UnreachableError:
            pass
        if os.fork():
            os.wait()
        else:
            socket.getaddrinfo = lambda *_: [(0, ("127.0.0.1", 80))]
            atexit.register(lambda: print(resolve("node.test", 80, 30)))
    """
    output = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=DEADLINE_S)
    assert output == "[('127.0.0.1', 80)]\n"
