"""Runs the console lines of a page on free ports, in a shell where ``kvgossip`` is the one under test."""

import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.docs.console import ConsoleStep, Shell, parse_steps
from tests.docs.markdown import ROOT, section

PORTS = (6379, *range(7700, 7707), 7710, 7711, 7712, 7720, 7721, 7722, 7730, 7731, 7740, 7741)
"""The ports that the pages use."""

has_curl = pytest.mark.skipif(
    not (shutil.which("curl") and shutil.which("bash")), reason="needs curl and bash"
)
has_redis_cli = pytest.mark.skipif(not shutil.which("redis-cli"), reason="needs redis-cli")


def on_free_ports(text: str) -> str:
    """``text`` with each port of the pages replaced by a free one, including the default of redis-cli."""
    text = re.sub(r"\bredis-cli (?!-p )", "redis-cli -p 6379 ", text)
    for port, address in zip(PORTS, free_addresses(len(PORTS)), strict=True):
        text = text.replace(f"127.0.0.1:{port}", address)
        text = text.replace(f"redis-cli -p {port} ", f"redis-cli -p {address.partition(':')[2]} ")
    return text


def shell(directory: Path, settings: dict[str, str]) -> Shell:
    """A shell in which ``kvgossip`` is the one under test."""
    command = directory / "bin" / "kvgossip"
    command.parent.mkdir(exist_ok=True)
    command.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m kvgossip "$@"\n')
    command.chmod(0o755)
    (directory / ".curlrc").write_text("silent\nshow-error\n")  # no progress meter between the lines
    environment = {
        **os.environ,
        "CURL_HOME": str(directory),
        "PATH": f"{command.parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        **settings,
        "NO_PROXY": "127.0.0.1",
    }
    return Shell(directory, environment)


def run_section(
    page: str, title: str, directory: Path, *, start_node: bool, override_default_ports: bool = False
) -> None:
    """Run every console line below a heading. ``start_node`` first starts a node on the first port.

    ``override_default_ports`` is for a page that starts a node without flags, whose default ports may be
    taken.
    """
    run_page(
        section(page, title), directory, start_node=start_node, override_default_ports=override_default_ports
    )


def run_page(
    text: str,
    directory: Path,
    *,
    start_node: bool = True,
    override_default_ports: bool = False,
) -> None:
    """Run every console line of ``text``."""
    *lines, api, peer = on_free_ports(text + "\n127.0.0.1:7700\n127.0.0.1:7701").splitlines()
    settings = {"KVGOSSIP_URL": f"http://{api}"}
    if override_default_ports:
        settings |= {"KVGOSSIP_LISTEN": api, "KVGOSSIP_PEER_LISTEN": peer}
    with shell(directory, settings) as terminal:
        if start_node:
            terminal.run(f"kvgossip serve --listen {api} --peer-listen {peer} 2> log &")
            terminal.perform(ConsoleStep(f"curl -s http://{api}/readyz", ("ok",)))
        for step in parse_steps("\n".join(lines)):
            terminal.perform(step)
