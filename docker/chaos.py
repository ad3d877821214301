"""Repeatedly partition a running cluster, write to both sides, heal it, and check that all nodes converge.

    chaos.py [--rounds N] [--cut-s S] [--rng-seed N] URL...

Each round is a small run of ``kvgossip bench partition`` with randomly chosen sides, so the script needs the
kvgossip package, which the image has. Pass one URL per node. The nodes must run with ``--allow-faults``. It
prints the random seed, which replays the same choices, and then one line per round. It exits with 0 after the
last round, or with 1 if a request fails, a key is wrong, or the nodes still differ ``CONVERGE_TIMEOUT_S``
after a partition has healed. However it ends, it heals the partition and deletes its keys under ``chaos/``.

If the nodes use accounts, set ``KVGOSSIP_TOKEN_FILE`` to a file with a token that has the ``operate`` and
``write`` permissions. If they use TLS, set ``SSL_CERT_FILE`` to their CA certificate.
"""

import argparse
import asyncio
import os
import random
import sys
from itertools import count, islice
from pathlib import Path

from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.credentials import ClientCredentials, SettingNames, find_token
from kvgossip.lab.partition.existing_cluster import running_nodes
from kvgossip.lab.partition.experiment import run_experiment
from kvgossip.lab.partition.measurements import ExperimentPlan
from kvgossip.lab.partition.node_client import NodeClient, clients_of, close_all
from kvgossip.lab.partition.sides import Sides
from kvgossip.lab.partition.tasks import Progress, run_interruptibly
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.nodes import Nodes

CONVERGE_TIMEOUT_S = 60.0
KEYS = 60
POLL_S = 0.1
NAMES = SettingNames(url="URL", ca_file="SSL_CERT_FILE", token="KVGOSSIP_TOKEN_FILE")


async def wait_until_ready(nodes: list[NodeClient]) -> None:
    """Compose starts this script together with the nodes, so wait for as long as they take."""
    for node in nodes:
        while True:
            try:
                if (await node.json("GET", "/v1/status"))["is_ready"]:
                    break
            except CommandError as error:
                if error.code not in (ExitCode.UNREACHABLE, ExitCode.UNHEALTHY):
                    raise
            await asyncio.sleep(POLL_S)


async def run_round(nodes: list[NodeClient], cut_s: float, rng: random.Random) -> str:
    """Return a summary of the round. Raises ``CommandError`` if it fails."""
    side = rng.sample(range(len(nodes)), rng.randint(1, len(nodes) - 1))
    async with running_nodes(nodes, Sides.separating(side, len(nodes)), Progress(), "chaos/") as cluster:
        plan = ExperimentPlan(KEYS, KEYS, cut_s, CONVERGE_TIMEOUT_S)
        outcome = await run_experiment(cluster, plan, rng, Progress())
    if problems := [*outcome.verification.examples, *outcome.errors]:
        raise CommandError("; ".join(problems))
    return (
        f"split {outcome.describe_sides()}, {KEYS} keys, converged {outcome.converged_s:.2f} s after healing"
    )


async def run_rounds(nodes: list[NodeClient], rounds: int | None, cut_s: float, rng: random.Random) -> int:
    number = 1
    try:
        await wait_until_ready(nodes)
        for number in islice(count(1), rounds):
            print(f"round {number}: {await run_round(nodes, cut_s, rng)}", flush=True)
    except (CommandError, SettingError) as error:
        print(f"round {number}: {error}", flush=True)
        return ExitCode.FAILURE
    finally:
        close_all(nodes)
    return ExitCode.OK


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("urls", metavar="URL", nargs="+")
    parser.add_argument("--rounds", type=int, help="number of rounds (default: unlimited)")
    parser.add_argument("--cut-s", type=float, default=5.0, help="seconds per partition (default: 5)")
    parser.add_argument(
        "--rng-seed", type=int, default=random.randrange(1 << 32), help="seed to replay (default: random)"
    )
    options = parser.parse_args()
    if len(options.urls) < 2:
        parser.error("a partition needs at least two nodes; pass one URL per node")
    if (options.rounds or 0) < 0:
        parser.error("--rounds must not be negative")
    token_file = os.environ.get("KVGOSSIP_TOKEN_FILE")
    try:
        credentials = ClientCredentials(NAMES, token=find_token(Path(token_file) if token_file else None, ""))
        nodes = clients_of(Nodes(",".join(options.urls), credentials=credentials))
    except SettingError as error:
        parser.error(str(error))
    print(f"chaos: --rng-seed {options.rng_seed}", flush=True)
    rng = random.Random(options.rng_seed)
    try:
        return run_interruptibly(run_rounds(nodes, options.rounds, options.cut_s, rng))
    except KeyboardInterrupt:
        return ExitCode.INTERRUPTED


if __name__ == "__main__":
    sys.exit(main())
