"""Tests what ``status`` and the metrics say about a running node's certificates, and what its ports serve."""

import json
import ssl
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.security.tls import contexts
from kvgossip.security.tls.certificate_authority import load_certificate
from tests.api.server import url_of
from tests.cli.commands import Captured
from tests.resp.port import redis_port
from tests.security.chains import Issued, save
from tests.waiting import until

pytestmark = pytest.mark.slow


def test_expiring_ca_and_refused_file_are_reported_by_a_healthy_node(
    tmp_path: Path, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(contexts, "POLL_INTERVAL_S", 0.01)
    root = Issued("Company", days=(-900, 2))
    old, early, new = Issued("n1", root), Issued("n1", root, days=(1, 900)), Issued("n1", root)
    cert, ca = save(tmp_path / "n1.pem", old, key=old), save(tmp_path / "ca.pem", root)
    with redis_port(tls_cert=cert, tls_ca=ca, tls="allow") as port:
        ports = port.node.reloadable_tls()

        def status(*flags: str) -> str:
            assert main(["status", "--url", url_of(port.http), *flags]) == 0
            return capfd.readouterr().out

        def all_ports_serve(issued: Issued) -> bool:
            numbers = (port.http.port, port.port, port.node.peer_bound.port)
            pems = (ssl.get_server_certificate(("127.0.0.1", number)) for number in numbers)
            return all(load_certificate(pem.encode()) == issued.certificate for pem in pems)

        assert status().count("is CN=Company") == 2
        metrics = port.http.get("/metrics").body.decode()
        assert 'kvgossip_certificate_info{port="clients",subject="CN=Company"} 1' in metrics
        health = json.loads(status("--output", "json"))["health"]

        save(cert, early, key=early)
        until(lambda: all(tls.refusal for tls in ports), "both ports to refuse the file")
        assert status().count("not in effect") == 1
        assert json.loads(status("--output", "json"))["health"] == health
        assert all_ports_serve(old)

        save(cert, new, key=new)
        until(lambda: all_ports_serve(new), "all ports to serve the new certificate")
        assert "not in effect" not in status()
