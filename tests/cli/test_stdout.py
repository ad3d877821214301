"""A command whose output is lost prints one line and exits with 1, however stdout is buffered."""

import os
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from tests.api.server import RunningServer, url_of
from tests.cli.shell import shell

DISK_FULL = (1, "kvgossip: stdout: No space left on device\n")


@pytest.fixture(scope="module")
def url(server: RunningServer) -> str:
    url = url_of(server)
    for key, value in (("small", "1"), ("dir/key", "1"), ("large", "x" * 200_000)):
        assert main(["set", key, value, "--url", url]) == 0
    return url


@pytest.mark.linux
@pytest.mark.parametrize("argv", ["get small", "get --help"])
def test_a_full_disk_is_reported_when_the_buffer_is_flushed(url: str, argv: str) -> None:
    assert shell(f"kvgossip {argv} >/dev/full", url) == DISK_FULL


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize(
    "argv",
    [
        *(
            "get large",
            "get small absent",
            "list",
            "status",
            "check",
            "members",
            "watch --key small",
            "backup -",
        ),
        *("--version", "completion bash", "serve --print-config"),
    ],
)
def test_every_kind_of_output_reports_a_full_disk(url: str, argv: str, unbuffered: str) -> None:
    assert shell(f"kvgossip {argv} >/dev/full", url, unbuffered=unbuffered) == DISK_FULL


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_an_import_also_reports_its_writes_unless_it_made_none(url: str, unbuffered: str) -> None:
    line = f"kvgossip import - --prefix imported{unbuffered}/ >/dev/full"
    code, message = shell(line, url, unbuffered=unbuffered)
    report, error = message.splitlines(keepends=True)
    assert (code, error) == DISK_FULL
    assert "all its writes" in report
    assert shell(line, url, unbuffered=unbuffered) == DISK_FULL


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_batch_reports_its_progress_as_well_as_a_full_disk(url: str, unbuffered: str) -> None:
    code, message = shell("kvgossip batch - >/dev/full", url, unbuffered=unbuffered)
    progress, error = message.splitlines(keepends=True)
    assert "1 operation" in progress
    assert (code, error) == DISK_FULL


@pytest.mark.slow
def test_a_closed_stdout_fails_only_commands_that_write_to_it(url: str) -> None:
    assert shell("kvgossip get small >&-", url) == (1, "kvgossip: stdout: Bad file descriptor\n")
    assert shell("kvgossip list absent/ >&-", url)[0] == 0


def test_a_short_write_is_not_mistaken_for_success(url: str, tmp_path: Path) -> None:
    line = f"ulimit -f 1; export PYTHONDONTWRITEBYTECODE=1; kvgossip get large >'{tmp_path}/value'"
    assert shell(line, url, unbuffered="1") == (1, "kvgossip: stdout: File too large\n")


def test_a_pipe_without_a_reader_ends_the_command_silently(url: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb"):
        assert shell("kvgossip get --help", url, stdout=writer) == (1, "")


def test_stdout_and_stderr_keep_their_order_in_a_shared_file(url: str) -> None:
    assert shell("kvgossip delete --prefix dir/ --dry-run >&2", url) == (0, "dir/key\nwould delete 1 key\n")
