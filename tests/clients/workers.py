"""Runs a web application in two processes that prefer different nodes, and alternates requests between
them.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import requests

from kvgossip.lab.local_cluster import LocalCluster, free_addresses
from tests.docs.markdown import blocks, read, section
from tests.waiting import DEADLINE_S, until

CLICKS = 200


def example(title: str) -> str:
    """The first program of a section of docs/guides/python.md."""
    return blocks(section(read("docs/guides/python.md"), title), "python")[0]


@contextmanager
def workers(
    directory: Path,
    cluster: LocalCluster,
    command: Callable[[str], Sequence[str]],
    *,
    path: str,
    variables: Sequence[Mapping[str, str]] = (),
) -> Iterator[list[str]]:
    """Start two workers and yield their URLs. ``command`` returns the Python arguments for a port.

    ``variables`` holds additional environment variables for each process.
    """
    nodes = [node.url for node in cluster.nodes]
    with ExitStack() as stack:
        urls = []
        for number in range(2):
            address = free_addresses(1)[0]
            order = nodes[number:] + nodes[:number]
            log = stack.enter_context((directory / f"log-{number}").open("wb"))
            process = subprocess.Popen(
                [sys.executable, *command(address.rpartition(":")[2])],
                cwd=directory,
                env={
                    **os.environ,
                    "KVGOSSIP_URL": ",".join(order),
                    **(variables[number] if variables else {}),
                },
                stdout=log,
                stderr=log,
            )
            stack.callback(process.wait, DEADLINE_S)
            stack.callback(process.terminate)
            urls.append(f"http://{address}")
        for url in urls:
            until(lambda url=url: _is_responding(url + path), f"{url} answers")
        yield urls


def click(urls: Sequence[str], cluster: LocalCluster, *, path: str = "/") -> list[str]:
    """Alternate requests between the workers, and return the bodies. A node is killed halfway through."""
    pages = []
    with requests.Session() as browser:
        for number in range(CLICKS):
            if number == CLICKS // 2:  # the last response proved that this node's writes were replicated
                cluster.nodes[number % 2].process.kill()
            response = browser.get(urls[number % 2] + path, timeout=DEADLINE_S)
            assert response.status_code == 200, response.text[-2_000:]
            pages.append(response.text)
    return pages


def _is_responding(url: str) -> bool:
    try:
        return requests.get(url, timeout=DEADLINE_S).status_code < 500
    except requests.ConnectionError:
        return False
