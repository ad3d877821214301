"""Runs nginx on loopback in a temporary directory, configured as in docs/operations/security.md."""

import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from socket import create_connection

from kvgossip.lab.local_cluster import free_addresses
from tests.docs.markdown import read
from tests.waiting import DEADLINE_S, until

USER, PASSWORD = "ada", "lovelace"

SITE, TLS_TO_NODES, READS, ONLY_KEYS = re.findall(
    r"^```nginx\n(.*?)^```", read("docs/operations/security.md"), re.MULTILINE | re.DOTALL
)
"""The snippets of that page: the site, TLS to the nodes, the upstream for session reads, and the rule that
restricts clients to the data endpoints.
"""

MAIN = """
daemon off; master_process off; pid {folder}/pid; error_log {folder}/error.log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}/body; proxy_temp_path {folder}/proxy; fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi; scgi_temp_path {folder}/scgi;
    gzip on; gzip_types *; gzip_min_length 1;  # as a distribution may have it
    include {folder}/site.conf;
}}
"""


@contextmanager
def proxy(directory: Path, nodes: Sequence[str], *, site: str = SITE) -> Iterator[str]:
    """Run nginx in front of up to three nodes. Yield its URL, without credentials."""
    [address] = free_addresses(1)
    for number in (1, 2, 3):
        name = f"server n{number}.example:7700"
        assert name in site
        site = site.replace(name, f"server {nodes[number - 1]}" if number <= len(nodes) else f"# {name}")
    site = site.replace("listen 443 ssl", f"listen {address} ssl").replace("/etc/nginx", str(directory))
    (directory / "site.conf").write_text(site)
    (directory / "nginx.conf").write_text(MAIN.format(folder=directory))
    make_certificate(directory)
    hashed = subprocess.run(
        ["openssl", "passwd", "-apr1", PASSWORD], capture_output=True, text=True, check=True
    )
    (directory / "kvgossip.users").write_text(f"{USER}:{hashed.stdout}")
    log = directory / "error.log"
    process = subprocess.Popen(
        ["nginx", "-e", log, "-c", directory / "nginx.conf"], stderr=subprocess.DEVNULL
    )

    def listens() -> bool:
        assert process.poll() is None, log.read_text()
        host, port = address.split(":")
        try:
            create_connection((host, int(port)), timeout=DEADLINE_S).close()
        except OSError:
            return False
        return True

    try:
        until(listens, "nginx listens")
        yield f"https://{address}"
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


def make_certificate(directory: Path) -> None:
    """Create a self-signed certificate for 127.0.0.1."""
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]
    files = ["-keyout", directory / "kvgossip.key", "-out", directory / "kvgossip.crt"]
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command = ["openssl", "req", "-x509", *key, "-nodes", "-days", "2"]
    subprocess.run([*command, *names, *files], capture_output=True, check=True)
