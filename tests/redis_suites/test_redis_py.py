"""redis-py's own tests of commands, pipelines, pub/sub and encodings."""

from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.redis_suites.conftest import MakeServers
from tests.redis_suites.installation import python_environment, python_tests
from tests.redis_suites.runs import SuiteResult, check_suite, read_list, run_to_end
from tests.redis_suites.servers import Server

pytestmark = [pytest.mark.slow, pytest.mark.programs]


def test_the_required_tests_pass(make_servers: MakeServers, tmp_path: Path) -> None:
    python, source = python_environment().python, python_tests("redis").parent

    def run(server: Server) -> SuiteResult:
        report = tmp_path / "report.xml"
        report.unlink(missing_ok=True)
        command = [
            *(python, "-m", "pytest", "-q", "-c", "/dev/null", "--rootdir", source, "--confcutdir", source),
            *("-p", "no:cacheprovider", "--disable-warnings", "--timeout", "60", "--tb", "short"),
            f"--junit-xml={report}",
            # Each of these options defaults to a fixed port, where some other server might listen.
            *(f"--redis-url={server.url}", f"--redis-mod-url={server.url}"),
            *(f"--redis-ssl-url=rediss://{server.address}/0", "--sentinels="),
            *read_list("redis-py-required.txt"),
        ]
        exit_code, output = run_to_end(command, cwd=source)
        cases = list(ElementTree.parse(report).iter("testcase")) if report.exists() else []
        failures = [
            f"{case.get('classname')}.{case.get('name')}: {problem.get('message')}\n{problem.text}"
            for case in cases
            for problem in case
            if problem.tag in ("failure", "error", "skipped")
        ]
        return SuiteResult(exit_code, output, sum(len(case) == 0 for case in cases), failures)

    check_suite(run, make_servers, expected=362)
