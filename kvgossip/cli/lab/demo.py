"""``kvgossip demo``: partition and heal five real nodes, and verify every value on each."""

import argparse
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
lazy import webbrowser

from kvgossip.cli.flags.arguments import Commands
from kvgossip.terminal.exit_code import CommandError, ExitCode
lazy from kvgossip.lab.demo.scenario import run_demo
lazy from kvgossip.lab.local_cluster import ClusterError, LocalCluster


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "demo",
        help="partition and heal a local cluster, in the terminal or, with `--lab`, in a browser",
        description="Start five nodes on this host, which gossip with a fan-out of 2, and load Python's"
        " standard library into them. The demo then partitions the network, writes to both sides, and heals"
        " the partition. It lets anti-entropy repair a node that has missed writes, and verifies every value"
        " on every node. It takes less than 90 seconds, uses about 120 MB of temporary disk space, and needs"
        " no network access.",
        epilog="example: kvgossip demo --lab",
    )
    parser.add_argument(
        "--keep", action="store_true", help="leave the nodes running afterwards, and print commands to try"
    )
    parser.add_argument(
        "--lab",
        action="store_true",
        help="start twelve nodes and the lab, a web page where you partition and heal them yourself",
    )


def run(arguments: argparse.Namespace) -> ExitCode:
    if arguments.lab:
        return run_lab()
    return run_demo(must_keep=arguments.keep)


# -- ``--lab``: twelve local nodes and the interactive lab page
#
# The nodes gossip with a fan-out of 1, including for their own writes. A rumor then goes to one random peer
# at a time and sometimes misses a node, so the page has residue and repairs by anti-entropy to show. With a
# fan-out of 2, rumors also follow a ring and miss no node.


NODE_COUNT = 12
TUNING = {"mechanism": "rumors", "fanout": 1, "own_fanout": 1}


def run_lab() -> ExitCode:
    """Run until Ctrl-C, SIGTERM or SIGHUP. It leaves no process and no file behind."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # as under nohup
        signal.signal(signal.SIGHUP, _stop_on_hangup)
    try:
        print(f"Starting {NODE_COUNT} nodes. This can take half a minute.", flush=True)
        with _running_cluster() as cluster:
            page = f"{cluster.nodes[0].url}/ui/lab"
            print(f"The lab is at {page}\nPress Ctrl-C to stop the nodes.", flush=True)
            if _has_desktop():
                webbrowser.open(page)
            while True:
                signal.pause()
    except ClusterError as error:
        raise CommandError(f"demo: {error}") from None
    except KeyboardInterrupt:
        return ExitCode.OK


def _stop_on_hangup(*_: object) -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # both the shell and the kernel may send one
    raise KeyboardInterrupt


@contextmanager
def _running_cluster() -> Iterator[LocalCluster]:
    """Start the nodes, on other ports if one has been taken. Raises ``ClusterError``."""
    from kvgossip.lab.local_cluster import START_ATTEMPTS, ClusterError, LocalCluster

    for attempt in count(1):
        with LocalCluster(NODE_COUNT, flags=("--allow-faults",), tuning=TUNING) as cluster:
            try:
                cluster.start()
                cluster.wait_ready(timeout_s=60.0)
            except ClusterError as error:
                if error.is_port_taken and attempt < START_ATTEMPTS:
                    continue
                raise
            yield cluster
            return


def _has_desktop() -> bool:
    """Return whether there is a GUI. Without one, ``webbrowser`` would start a text-mode browser."""
    return sys.platform == "darwin" or bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))
