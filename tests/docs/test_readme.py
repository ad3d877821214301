"""The README's commands work when they are pasted, and the cluster of docs/RUNNING.md works line by line.

``tests/faults/hosts/test_first_screen.py`` goes on with the three machines.
"""

import re
from pathlib import Path

import pytest

from bench.report import read_results
from kvgossip.cli.demo.local_cluster import free_addresses
from tests.api.served import memory_node, serving
from tests.docs.console import Step, fits
from tests.docs.markdown import ROOT, read, rows, scripts, section
from tests.docs.nodes import has_curl, has_redis_cli, on_free_ports, run_section, shell

PAGE = read("README.md")


@has_curl
def test_a_node_starts_when_the_commands_are_pasted_as_a_block(tmp_path: Path) -> None:
    """On free ports, because the default ones may be taken."""
    _, block = scripts(section(PAGE, "Install it and run a node"))
    api, peer = free_addresses(2)
    settings = {"KVGOSSIP_LISTEN": api, "KVGOSSIP_PEER_LISTEN": peer, "KVGOSSIP_URL": f"http://{api}"}
    with shell(tmp_path, settings) as terminal:
        assert terminal.run(block.replace("127.0.0.1:7700", api)).rstrip().endswith("\ntrue")


@has_curl
@has_redis_cli
def test_redis_cli_writes_at_one_node_and_reads_at_another(tmp_path: Path) -> None:
    (block,) = scripts(section(PAGE, "Use it from a Redis client"))
    *start, write, get = on_free_ports(block).splitlines()
    assert write.split()[:3] != get.split()[:3]
    with shell(tmp_path, {}) as terminal:
        assert "OK" in terminal.run("\n".join([*start, write])).splitlines()
        terminal.perform(Step(get, ("hello",)))


def test_the_example_request_of_each_type_succeeds() -> None:
    with serving(memory_node()) as served:
        for _, request, *_ in rows(section(PAGE, "Data types")):
            assert served.call(*request.strip("`").split()).status in (200, 201), request


@has_curl
def test_three_nodes_on_one_machine_work_line_by_line(tmp_path: Path) -> None:
    run_section(read("docs/RUNNING.md"), "Three nodes on one host", tmp_path, is_served=False)


def test_output_that_differs_does_not_fit() -> None:
    assert fits(("HTTP/1.1 200 OK", "a…c"), "HTTP/1.1 200 OK\nX: y\nabc\n")
    assert not fits(("a", "b"), "b\na\n")
    assert not fits(("a…c",), "ab\n")
    assert not fits(("on",), "Content-Length: 2\n")
    assert fits((), "")


def test_every_file_that_the_readme_names_is_there() -> None:
    for name in re.findall(r"`((?:tests|kvgossip|docs)/[\w/.]*)`", PAGE):
        assert (ROOT / name).exists(), name


def test_the_python_lines_write_and_read(capsys: pytest.CaptureFixture[str]) -> None:
    (lines,) = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
    with serving(memory_node()) as served:
        exec(lines.replace("127.0.0.1:7700", f"127.0.0.1:{served.port}"), {})
        assert served.get("/v1/kv/flags/dark-mode").body == b"false"
    assert capsys.readouterr().out == "False\n1\n"


def test_the_figures_of_speed_are_those_that_were_measured() -> None:
    """The table is generated, and checked with those of the other pages."""
    assert "<!-- bench peers-summary -->" in section(PAGE, "Performance")
    said = " ".join(section(PAGE, "Performance").split())
    last_node_ms = read_results()["spread-30-nodes-2-hz-100-bytes"]["median"]["lag_last_p50_ms"]
    converged_s = read_results()["partition-netns"]["median"]["converged_s"]
    figures = [f"{last_node_ms:.0f} ms", f"{converged_s:.1f} s"]
    assert re.search(".*".join(f" {re.escape(figure)}[ .]" for figure in figures), said), figures
