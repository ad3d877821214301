"""Measures the longest event loop stall of each Redis command, using its most expensive valid arguments.

A durable node receives one case of ``largest_commands.py`` at a time. Its longest loop iteration is measured
in two ways (``loop_meter.py``). The CPU time of the loop's thread is valid on a busy host too. The elapsed
time needs an idle host, and includes the wait for the GIL while a batch is encoded.
"""

import argparse
import asyncio
import socket
import struct
import sys
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from io import BufferedReader

from bench.harness.environment import Figures, write_result
from bench.serving.endpoints import POLL_S, settle
from bench.serving.largest_commands import Case, Command, other_cases, transaction_cases
from bench.serving.loop_meter import Meter
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

TIMEOUT_S = 300.0
CUT_AFTER_CPU_S = 1.2
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench redis-stalls")
    parser.add_argument("--only", nargs="+", default=[], help="run only these commands, and keep nothing")
    options = parser.parse_args(arguments)
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    with LocalCluster(2) as cluster:
        node, peer = cluster.nodes
        meter_path = cluster.directory / "meter"
        meter = Meter(meter_path)
        node.command[:3] = [sys.executable, "-m", "bench.serving.loop_meter", str(meter_path)]
        node.command += ["--redis-listen", f"127.0.0.1:{port}", "--redis-flush"]
        cluster.start()
        cluster.wait_ready()
        with socket.create_connection(("127.0.0.1", port)) as subscriber:
            subscriber.sendall(encode(["psubscribe", "__key*"]))
            figures = measure(node, port, meter, transaction_cases(), options.only)
        peer.kill()
        figures |= measure(node, port, meter, other_cases(), options.only)
    if not options.only:
        write_result("redis-stalls", {}, [figures])


def measure(node: NodeProcess, port: int, meter: Meter, cases: Iterable[Case], only: list[str]) -> Figures:
    """Return the longest stalls of each command in milliseconds. Transactions are listed one by one."""
    figures: Figures = {}
    for case in cases:
        if only and case.name not in only:
            continue
        meter.take_ms()
        meter.take_elapsed_ms()
        started_s = time.monotonic()
        if case.is_cut_short:
            begin_and_abandon(node, port, case)
        else:
            perform(port, case)
        duration_s = time.monotonic() - started_s
        (cpu_ms,) = asyncio.run(settle([meter]))
        elapsed_ms = meter.take_elapsed_ms()
        print(
            f"{cpu_ms:4.0f} ms CPU {elapsed_ms:5.0f} ms in {duration_s:4.1f} s", case.name, case.description
        )
        label = f"EXEC: {case.description}" if case.name == "exec" else case.name.upper()
        for name, stall_ms in ((f"{label} cpu_ms", cpu_ms), (f"{label} elapsed_ms", elapsed_ms)):
            figures[name] = max(figures.get(name, 0), round(stall_ms))
    return figures


def perform(port: int, case: Case) -> None:
    """Send the commands of a case and a QUIT, and read all replies. Raises if an error is unexpected."""
    with socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S) as client:
        client.sendall(b"".join(map(encode, [*case.before, case.command, ["quit"]])))
        with closing(client.makefile("rb")) as replies:
            errors = read_errors(replies)
    if bool(errors) != case.fails:
        raise RuntimeError(f"{case.name} ({case.description}) replied with these errors: {errors[:3]}")


def begin_and_abandon(node: NodeProcess, port: int, case: Case) -> None:
    """Send a case, and reset the connection once it is done or has used ``CUT_AFTER_CPU_S``."""
    with socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        client.sendall(b"".join(map(encode, [*case.before, case.command, ["quit"]])))
        client.settimeout(POLL_S)
        until_cpu_s = node.cpu_seconds + CUT_AFTER_CPU_S
        while node.cpu_seconds < until_cpu_s:
            with suppress(TimeoutError):
                if not client.recv(1 << 16):
                    return


def encode(command: Command) -> bytes:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def read_errors(replies: BufferedReader) -> list[bytes]:
    """Read to the end of the stream. No value of a case starts with a dash, so such a line is an error."""
    return [line for line in replies if line.startswith(b"-")]
