"""``kvgossip bench partition`` with nodes of its own, which leave nothing behind however it ends."""

import json
import signal
from pathlib import Path

import pytest

from kvgossip.cli.bench import partition
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.cli.processes import command, signal_and_wait
from tests.cli.test_demo import check_nothing_is_left

RUN_TIMEOUT_S = 300


@pytest.mark.linux
@pytest.mark.long
def test_the_differences_cross_the_emulated_link_compressed(tmp_path: Path) -> None:
    size = ("--nodes", 3, "--keys", 600, "--differences", 600, "--duration", "8s")
    link = ("--rtt", "40ms", "--bandwidth", "2Mbit", "--loss", "10%")
    with command("bench", "partition", *size, *link, "-o", "json", env={"TMPDIR": str(tmp_path)}) as process:
        out, err = process.communicate(timeout=RUN_TIMEOUT_S)
    assert process.returncode == ExitCode.OK, err
    result = json.loads(out)
    assert result["is_correct"]
    assert result["parameters"]["link"]["bytes_per_s"] == 250_000
    assert result["parameters"]["link"]["loss"] == 0.1
    figures = result["median"]
    assert figures["link_lost_segments"] > 0
    assert figures["link_bytes"] > figures["differing_bytes"] / 10
    assert figures["sent_bytes"] < 0.9 * figures["uncompressed_bytes"]
    check_nothing_is_left(tmp_path)


@pytest.mark.linux
@pytest.mark.long
@pytest.mark.parametrize(("signum", "step"), [(signal.SIGINT, "Starting"), (signal.SIGTERM, "Changing")])
def test_an_interrupted_run_leaves_nothing(tmp_path: Path, signum: signal.Signals, step: str) -> None:
    flags = ("--nodes", 2, "--keys", 10, "--duration", "1h", "--rtt", "10ms")
    with command("bench", "partition", *flags, env={"TMPDIR": str(tmp_path)}) as process:
        assert process.stderr is not None
        assert any(line.startswith(step) for line in process.stderr)
        assert signal_and_wait(process, signum) == ExitCode.INTERRUPTED
        assert process.stderr.read() == ""
    check_nothing_is_left(tmp_path)


def test_only_the_flag_selects_a_running_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """A variable that was set for other commands must not get a production cluster partitioned."""
    targets: list[object] = []
    monkeypatch.setenv("KVGOSSIP_URL", "http://127.0.0.1:1")
    monkeypatch.setattr(partition, "run_partition", lambda target, *_, **__: targets.append(target))
    main(["bench", "partition"])
    assert targets == [partition.LocalTarget(5, None, 30.0)]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--nodes 1", "must be between 2 and 32"),
        ("--keys 10 --differences 11", "exceeds the 10 keys; raise --keys"),
        ("--rtt 150", "for milliseconds, write 150ms"),
        ("--bandwidth 1kbit", "must be at least 64kbit"),
        ("--loss 1%", "--loss needs --rtt"),
        ("--rtt 10ms --loss 0.1", "with the percent sign"),
        ("--rtt 10ms --loss 11%", "must be from 0% to 10%"),
        ("--duration 2h", "must be at most 1h"),
        ("--url 127.0.0.1:1 --rtt 10ms", "apply only to local nodes"),
        ("--plot heal.txt", "must end in one of .png, .svg, .pdf"),
        ("--plot no/such/heal.png", "the directory no/such does not exist"),
    ],
)
def test_bad_flags_are_rejected_before_anything_starts(
    flags: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    try:
        code: object = main(["bench", "partition", *flags.split()])
    except SystemExit as outcome:
        code = outcome.code
    assert code == ExitCode.USAGE
    assert message in capsys.readouterr().err
