"""A node exits even if clients, peers, DNS or native code hang."""

import signal
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import LocalCluster, free_addresses
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.node_processes import EPHEMERAL_PORTS, ready_url
from tests.cli.processes import ROOT, command, read_until
from tests.faults.calls import WriteLoad, call, check_writes_survive
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


def test_stalled_connections_do_not_block_a_graceful_shutdown() -> None:
    with LocalCluster(1) as cluster, ExitStack() as connections:
        node = cluster.nodes[0]
        node.start()
        node.wait_ready(DEADLINE_S)
        assert call(node, "PUT", "/v1/kv/large", b"x" * (1 << 20)).status == 201

        def connect(address: str, text: bytes) -> socket.socket:
            host, _, port = address.rpartition(":")
            client = socket.create_connection((host, int(port)), timeout=DEADLINE_S)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
            connections.enter_context(client).sendall(text)
            return client

        for _ in range(3):
            reader = connect(node.api, b"GET /v1/kv/large HTTP/1.1\r\nHost: n\r\n\r\n" * 20)
            assert reader.recv(8)  # the unread responses fill the socket buffers
            writer = connect(
                node.api,
                b"PUT /v1/kv/a HTTP/1.1\r\nHost: n\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n",
            )
            assert writer.recv(8)  # its request is in flight, and the body never comes
            connect(node.api, b"")
            connect(node.peer, b"")
            connect(node.peer, b"GET /v1/peer HTTP/1.1\r\nHo")
        with WriteLoad(node, "stopped") as load:
            until(lambda: len(load.acknowledged) > 100, "writes run")
            assert node.stop() == 0
        assert "stop-hung" not in node.log.read_text(), "the exit was not forced"
        node.start()
        node.wait_ready(DEADLINE_S)
        check_writes_survive(node, load.acknowledged)


def test_sighup_stops_the_node_gracefully_except_under_nohup() -> None:
    [peer] = free_addresses(1)
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests themselves may run under nohup
    with command("serve", "--listen", "127.0.0.1:0", "--peer-listen", peer, "--node", "n1") as process:
        signal.signal(signal.SIGHUP, before)
        read_until(process, "is ready")
        process.send_signal(signal.SIGHUP)
        _, err = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == 0
        assert '"node-left"' in err
    arguments = [sys.executable, "-m", "kvgossip", "serve", *EPHEMERAL_PORTS]
    with subprocess.Popen(
        ["nohup", *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT
    ) as detached:
        try:
            url = ready_url(detached)
            detached.send_signal(signal.SIGHUP)
            assert main(["put", "k", "--value", "v", "--url", url]) == ExitCode.OK
            detached.send_signal(signal.SIGTERM)
            _, err = detached.communicate(timeout=DEADLINE_S)
            assert detached.returncode == 0
        finally:
            detached.kill()


@pytest.mark.parametrize(
    ("hang", "last_resort_s", "code"),
    [
        ("time.sleep(3_600)", 3_600, 0),
        ("ctypes.PyDLL(None).sleep(3_600)", 1.5, 1),  # holds the GIL, as a database call may
    ],
)
def test_hung_process_is_forced_to_exit(hang: str, last_resort_s: float, code: int) -> None:
    program = f"""
import ctypes, time
from kvgossip.cli.host.serve import ShutdownController
shutdown = ShutdownController(limit_s=0.5, last_resort_s={last_resort_s})
shutdown.report_hang = lambda: print("it hangs", flush=True)
shutdown.start_deadline()
{hang}
"""
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, timeout=DEADLINE_S
    )
    assert result.returncode == code
    assert (result.stdout == b"it hangs\n") == (code == 0)


def test_signal_is_handled_while_the_main_thread_is_blocked() -> None:
    program = """
import time
from kvgossip.cli.host.serve import ShutdownController
shutdown = ShutdownController(limit_s=0.5, last_resort_s=3_600)
shutdown.start(lambda: print("stop requested", flush=True))
print("ready", flush=True)
time.sleep(3_600)
"""
    with subprocess.Popen(
        [sys.executable, "-c", program], cwd=ROOT, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            read_until(process, "ready")
            process.send_signal(signal.SIGTERM)
            read_until(process, "stop requested")
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()
