"""Tests the log's formats, rate limit, levels and non-blocking output."""

import ast
import errno
import io
import json
import logging
import os
import threading
from pathlib import Path

import pytest

import kvgossip
from kvgossip.model.member import MemberState
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.telemetry.log import _LEVELS, BURST, QUEUED_LINES_MAX, Level, Log, LogHandler, level_of
from tests.docs.markdown import read, rows, section
from tests.runtime.telemetry.terminal import Terminal
from tests.waiting import DEADLINE_S, until


class BlockedStream(io.StringIO):
    """A stream whose writes block until ``unblocked`` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.unblocked = threading.Event()

    def write(self, text: str) -> int:
        self.unblocked.wait(DEADLINE_S)
        return super().write(text)


def lines_of(stream: io.StringIO) -> list[dict[str, str | int]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def test_json_line_contains_the_event_fields() -> None:
    stream = io.StringIO()
    log = Log(node="n1", cluster="c", stream=stream)
    log.write(Event("member-down", {"peer": "a:1", "node": "forged"}))
    log.close()
    (line,) = lines_of(stream)
    ts = line.pop("ts")
    assert str(ts).endswith("Z")
    assert line == {"level": "warning", "event": "member-down", "node": "n1", "cluster": "c", "peer": "a:1"}


def test_terminal_line_escapes_control_characters() -> None:
    stream = Terminal()
    log = Log(node="n1", cluster="c", stream=stream)
    log.write(Event("frame-refused", {"reason": "evil\x1b[2J\nline"}))
    log.close()
    assert stream.getvalue().count("\n") == 1
    assert "\x1b" not in stream.getvalue()


def test_an_empty_account_is_left_out_only_on_a_terminal() -> None:
    terminal, file = Terminal(), io.StringIO()
    for stream in (terminal, file):
        log = Log(node="n1", cluster="c", stream=stream)
        log.write(Event("operator-acted", {"act": "leave", "account": ""}))
        log.close()
    assert terminal.getvalue().endswith("operator-acted act=leave\n")
    assert lines_of(file)[0]["account"] == ""


def test_rate_limit_applies_per_event_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvgossip.runtime.telemetry.log.monotonic", lambda: 0.0)
    stream = io.StringIO()
    log = Log(node="n1", cluster="c", stream=stream)
    for _ in range(BURST * 5):
        log.write(Event("frame-refused", {}))
    log.write(Event("member-down", {}))
    log.close()
    names = [line["event"] for line in lines_of(stream)]
    assert names.count("frame-refused") == BURST
    assert names[-1] == "member-down"


def test_blocked_stream_does_not_block_logging() -> None:
    stream = BlockedStream()
    log = Log(node="n1", cluster="c", stream=stream)
    for index in range(QUEUED_LINES_MAX * 2):
        log.write(Event(f"event-{index}", {}))
    assert not stream.getvalue(), "the first write is still blocked"
    stream.unblocked.set()
    log.close()


def test_library_warnings_are_forwarded_to_the_log() -> None:
    stream = io.StringIO()
    log = Log(node="n1", cluster="c", stream=stream)
    logger = logging.getLogger("kvgossip.test_log")
    handler = LogHandler(log)
    logger.addHandler(handler)
    try:
        logger.warning("careful: %s", "x")
    finally:
        logger.removeHandler(handler)
    log.close()
    (line,) = lines_of(stream)
    assert line["message"] == "careful: x"


@pytest.mark.parametrize(
    ("reason", "line_count"),
    [("unable to perform operation on <TCPTransport closed=True>; the handler is closed", 0), ("a bug", 1)],
)
def test_a_tls_write_to_a_connection_that_was_just_reset_is_no_error(reason: str, line_count: int) -> None:
    stream = io.StringIO()
    log = Log(node="n1", cluster="c", stream=stream)
    message = "Fatal error on SSL protocol\nprotocol: <uvloop.loop.SSLProtocol>"
    failure = (RuntimeError, RuntimeError(reason), None)
    LogHandler(log).emit(logging.LogRecord("asyncio", logging.ERROR, "", 0, message, None, failure))
    log.close()
    assert len(lines_of(stream)) == line_count


def event_names_in_source() -> set[str]:
    """Collect the event names that the source passes as literals to a logging function."""
    names = {f"member-{kind}" for kind in ("restarted", "changed", "alive", "joined")}
    names |= {f"member-{state.name.lower()}" for state in MemberState if state is not MemberState.ALIVE}
    writers = ("Event", "log", "log_event", "_log_event", "_report")
    for path in Path(kvgossip.__file__).parent.rglob("*.py"):
        source = path.read_text()
        if not any(f"{name}(" in source for name in writers):  # parsing every file takes seconds
            continue
        for node in ast.walk(ast.parse(source)):
            if not isinstance(node, ast.Call) or not node.args or path.parent.name == "demo":
                continue
            name = node.func.attr if isinstance(node.func, ast.Attribute) else getattr(node.func, "id", "")
            first = node.args[0]
            is_text = isinstance(first, ast.Constant) and isinstance(first.value, str)
            if is_text and name in writers and "-" in first.value:
                names.add(first.value)
    return names


@pytest.mark.slow
def test_every_event_has_an_explicit_level() -> None:
    assert event_names_in_source() <= set(_LEVELS), "give each new event a level"
    assert level_of("peer-is-self") is Level.INFO, "our own manifests name a node among its seeds"
    assert level_of("clock-wrong") is level_of("members-refused") is Level.WARNING
    assert level_of("member-hook-failed") is Level.ERROR


@pytest.mark.parametrize(("level", "title"), [(Level.ERROR, "Errors"), (Level.WARNING, "Warnings")])
def test_documentation_lists_all_warnings_and_errors(level: Level, title: str) -> None:
    table, others = section(read("docs/operations/monitoring.md"), title).strip().split("\n\n")[:2]
    listed = {row[0].strip("`") for row in rows(table)} | set(others.split("`")[1::2])
    assert listed == {name for name, event_level in _LEVELS.items() if event_level is level}


@pytest.mark.parametrize("is_truncated", [False, True])
def test_a_partly_written_line_is_not_lost(
    is_truncated: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, write, calls = tmp_path / "log", os.write, []
    with path.open("a") as stream:

        def write_to_full_disk(descriptor: int, data: bytes) -> int:
            if descriptor != stream.fileno():
                return write(descriptor, data)
            calls.append(data)
            if len(calls) == 2:
                if is_truncated:
                    os.truncate(path, 0)
                raise OSError(errno.ENOSPC, "No space left on device")
            return write(descriptor, data[:10] if len(calls) == 1 else data)

        monkeypatch.setattr(os, "write", write_to_full_disk)
        monkeypatch.setattr("kvgossip.runtime.telemetry.log.RETRY_S", 0.001)
        log = Log(node="n1", cluster="c", stream=stream)
        log.write(Event("prefix-deleted", {}))
        until(lambda: "log-resumed" in path.read_text())
        log.close()
    events = [json.loads(line)["event"] for line in path.read_text().strip().splitlines()]
    assert events == ["prefix-deleted", "log-resumed"]


def test_lines_that_overflow_the_queue_are_counted_by_event(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvgossip.runtime.telemetry.log.QUEUED_LINES_MAX", 5)
    stream = BlockedStream()
    log = Log(node="n1", cluster="c", stream=stream)
    for _ in range(20):
        log.write(Event("prefix-deleted", {}))
    stream.unblocked.set()
    until(lambda: "log-resumed" in stream.getvalue())
    log.close()
    *kept, report = lines_of(stream)
    assert report["lost_lines"] == 20 - len(kept) > 0
    assert report["lost_events"] == f"prefix-deleted: {20 - len(kept)}"
