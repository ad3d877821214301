"""The end of the demo: every key through every node, compared with what it must be."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256

from kvgossip.cli.client.concurrency import for_all
from kvgossip.cli.demo.client import REQUESTS_IN_FLIGHT, DemoClient
from kvgossip.cli.demo.expected_state import Expected, Ledger


@dataclass(slots=True)
class Proof:
    """What was read, and the differences in order of node and key."""

    read_count: int = 0
    read_bytes: int = 0
    deleted_count: int = 0
    differences: list[str] = field(default_factory=list)


async def compare_all(clients: Sequence[DemoClient], ledger: Ledger) -> Proof:
    proof = Proof()
    expected = {key: ledger.expected(key) for key in ledger.all_keys()}
    for client in clients:

        async def compare(key: str, client: DemoClient = client) -> None:
            await _compare(client, key, expected[key], proof)

        await for_all(sorted(expected), compare, in_flight=REQUESTS_IN_FLIGHT)
    proof.differences.sort()
    return proof


async def _compare(client: DemoClient, key: str, expected: Expected, proof: Proof) -> None:
    answer = await client.get(key)
    proof.read_count += 1
    if answer.status == 404 and expected.digest is None:
        proof.deleted_count += 1
        return
    if answer.status != 200:
        wanted = "404" if expected.digest is None else "200"
        difference = f"status {answer.status}, but expected {wanted} from {expected.source}"
    elif expected.digest is None:
        difference = f"a value of {len(answer.body)} bytes, but {expected.source} removed it"
    else:
        proof.read_bytes += len(answer.body)
        digest = sha256(answer.body).hexdigest()
        if digest == expected.digest:
            return
        difference = f"SHA-256 {digest}, but expected {expected.digest} from {expected.source}"
    proof.differences.append(f"{client.name}: {key}: {difference}")
