"""The demo's last step: reads every key from every node and compares it with the expected value."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256

from kvgossip.cli.client.concurrency import for_all
from kvgossip.cli.demo.client import REQUESTS_IN_FLIGHT, DemoClient
from kvgossip.cli.demo.expected_state import ExpectedState, ExpectedValue


@dataclass(slots=True)
class VerificationResult:
    """Read totals, and the mismatches sorted by node and key."""

    read_count: int = 0
    read_bytes: int = 0
    deleted_count: int = 0
    differences: list[str] = field(default_factory=list)


async def compare_all(clients: Sequence[DemoClient], expected_state: ExpectedState) -> VerificationResult:
    result = VerificationResult()
    expected = {key: expected_state.expected(key) for key in expected_state.all_keys()}
    for client in clients:

        async def compare(key: str, client: DemoClient = client) -> None:
            await _compare(client, key, expected[key], result)

        await for_all(sorted(expected), compare, in_flight=REQUESTS_IN_FLIGHT)
    result.differences.sort()
    return result


async def _compare(client: DemoClient, key: str, expected: ExpectedValue, result: VerificationResult) -> None:
    response = await client.get(key)
    result.read_count += 1
    if response.status == 404 and expected.digest is None:
        result.deleted_count += 1
        return
    if response.status != 200:
        expected_status = "404" if expected.digest is None else "200"
        difference = f"status {response.status}, but expected {expected_status} from {expected.source}"
    elif expected.digest is None:
        difference = f"a value of {len(response.body)} bytes, but {expected.source} removed it"
    else:
        result.read_bytes += len(response.body)
        digest = sha256(response.body).hexdigest()
        if digest == expected.digest:
            return
        difference = f"SHA-256 {digest}, but expected {expected.digest} from {expected.source}"
    result.differences.append(f"{client.name}: {key}: {difference}")
