"""Valkey's own Tcl tests, for the units that cover kvgossip's commands."""

import re
import shutil
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.faults.conftest import need
from tests.redis_suites.conftest import MakeServers
from tests.redis_suites.installation import valkey_tests
from tests.redis_suites.runs import TIMEOUT_S, SuiteResult, check_suite, read_list, run_to_end
from tests.redis_suites.servers import Server

pytestmark = [pytest.mark.slow, pytest.mark.programs]

PASSED_BY_UNIT = {
    "type/string": 63,  # the suite runs one more on a server that reports jemalloc
    "type/incr": 29,
    "expire": 56,
    "keyspace": 48,
    "scan": 16,
    "protocol": 19,
    "quit": 3,
    "multi": 17,
    "type/hash": 71,
    "type/set": 100,
    "pubsub": 23,
    "pubsubshard": 9,
    "scripting": 90,
}
MULTI_DATABASE_UNITS = ("keyspace", "multi", "scripting")
"""These run in databases 9 and 10, and the others in database 0."""
EXCLUDED_TAGS = "-slow -needs:debug -needs:repl -needs:reset -needs:config-maxmemory"
RUNNER_PORTS = 32
"""The runner listens for its worker on the first free one of this many ports below ``--baseport``."""
FAILURE = re.compile(r"^\[(?:err|exception|TIMEOUT)\]: (.*?)(?=^\[|^ +The End$|\Z)", re.MULTILINE | re.DOTALL)


def keep_only_eval(unit: Path) -> None:
    """Drop the repetitions of each test with FCALL, which is unsupported, and with the alias ``server``."""
    text = unit.read_text().replace("is_eval {0 1}", "is_eval {1}").replace("{server redis}", "{redis}")
    unit.write_text(text)


def skip_encoding_settings(helper: Path) -> None:
    """Many tests begin by choosing one of Valkey's encodings with CONFIG SET, which kvgossip rejects."""
    start = "proc r {args} {\n"
    skip = "    if {[string match -nocase {config set *-max-*} $args]} {return OK}\n"
    helper.write_text(helper.read_text().replace(start, start + skip))


@pytest.mark.parametrize(
    "unit",
    [pytest.param(unit, marks=pytest.mark.nightly) if unit == "scan" else unit for unit in PASSED_BY_UNIT],
)
def test_unit_passes(
    unit: str, make_servers: MakeServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    need("tclsh")
    monkeypatch.setenv("KVGOSSIP_TUNING_SCRIPT_TIMEOUT_MS", "120000")  # two tests compute for seconds
    shutil.copytree(valkey_tests(), tmp_path / "tests")  # the runner writes to tests/tmp, and empties it
    skip_encoding_settings(tmp_path / "tests/test_helper.tcl")
    # The first block of this unit works on an external server. The second needs REPLICAOF.
    sharded = tmp_path / "tests/unit/pubsubshard.tcl"
    sharded.write_text(sharded.read_text().replace(" external:skip", "", 1))
    skipped = [*read_list("valkey-unsupported.txt"), *read_list("valkey-by-design.txt")]
    if unit == "scripting":
        keep_only_eval(tmp_path / "tests/unit/scripting.tcl")
        skipped = read_list("valkey-scripting.txt")
    (tmp_path / "skipped.txt").write_text("\n".join(skipped))

    def run(server: Server) -> SuiteResult:
        free_port = int(free_addresses(1)[0].rpartition(":")[2])
        command = [
            *("tclsh", "tests/test_helper.tcl", "--single", f"unit/{unit}"),
            *("--host", server.host, "--port", server.port, "--baseport", str(free_port + RUNNER_PORTS)),
            *("--clients", "1", "--durable", "--ignore-encoding", "--ignore-digest"),
            *(() if unit in MULTI_DATABASE_UNITS else ("--singledb",)),
            *("--tags", EXCLUDED_TAGS, "--skipfile", "skipped.txt"),
            *("--timeout", str(TIMEOUT_S - 30)),  # for a single test, which the runner then names
        ]
        exit_code, output = run_to_end(command, cwd=tmp_path)
        failures = [failure.strip() for failure in FAILURE.findall(output)]
        return SuiteResult(exit_code, output, output.count("\n[ok]: "), failures)

    check_suite(run, make_servers, expected=PASSED_BY_UNIT[unit])
