"""Fuzzes a running node with Schemathesis, and checks its responses against ``/openapi.json``.

    python -m tests.api.fuzzing --seconds 1200             run by ``make fuzz-http``; prints counts
    python -m tests.api.fuzzing --rng-seed 7 --rounds 1    replays a failure

Half of the requests are valid and half violate the document. Every response must have a documented status,
media type, body and headers, must not be a 5xx, and must arrive within ``TIMEOUT_S``. Only the start of an
event stream is checked. The node is a separate process with a data directory, and its memory use is reported.
"""

import argparse
import json
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any

import requests
import schemathesis
from hypothesis import given
from schemathesis import Case, GenerationMode, Response
from schemathesis.checks import CheckFunction, not_a_server_error
from schemathesis.core.result import Ok
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from kvgossip.api.keys.items import JSON_LINES_TYPE
from kvgossip.api.keys.watch import WAIT_S_MAX
from kvgossip.api.keys.writes import COPIES_PARAMETERS
from kvgossip.api.streaming_response import EVENT_STREAM_TYPE
from kvgossip.lab.local_cluster import LocalCluster
from tests.api.server import TRANSPORT_HEADERS, resolved
from tests.faults.memory import MemoryWatch
from tests.hypothesis_inputs import seeded_examples

CHECKS: list[CheckFunction] = [
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
]
SHARED_KEY = "shared"
LEAVE = "/v1/cluster/leave"
"""Left out of long runs, because it ends the process."""
MODES = (GenerationMode.POSITIVE, GenerationMode.NEGATIVE)
REQUEST_PARTS = ("path_parameters", "query", "headers", "cookies")
TIMEOUT_S = 10.0

Counts = Counter[tuple[str, int]]


@schemathesis.serializer("application/x-ndjson")
def encode_lines(context: object, value: object) -> bytes:
    lines = value if isinstance(value, list) else [value]
    return b"\n".join(json.dumps(line).encode() for line in lines)


def fuzz(base_url: str, *, examples: int, rng_seed: int, without: Sequence[str] = ()) -> Counts:
    """Send ``examples`` valid and as many invalid requests to each path not in ``without``.

    Raises the Schemathesis error if a response does not match the document.
    """
    schema = schemathesis.openapi.from_url(f"{base_url}/openapi.json")
    counts: Counts = Counter()
    get_cases: dict[tuple[str, GenerationMode], list[Case[Any]]] = defaultdict(list)

    def check(case: Case[Any]) -> None:
        response = call(case, base_url, session)
        counts[f"{case.method} {case.path}", response.status_code] += 1
        checks = CHECKS
        if response.status_code == 503 and has_copies(case):  # it may ask for more than one node
            checks = [check for check in CHECKS if check is not not_a_server_error]
        case.validate_response(response, checks=checks)
        check_headers(case, response)

    with requests.Session() as session:
        for result in schema.get_all_operations():
            assert isinstance(result, Ok), "the document is not OpenAPI"
            operation = result.ok()
            if operation.path in without:
                continue
            can_be_broken = bool(operation.definition.raw["parameters"] or operation.body)
            for mode in MODES if can_be_broken else MODES[:1]:
                of_get = get_cases[operation.path, mode]

                @seeded_examples(rng_seed, examples)
                @given(case=operation.as_strategy(generation_mode=mode))
                def check_generated(of_get: list[Case[Any]], case: Case[Any]) -> None:
                    if "key" in case.path_parameters and len(str(case.path_parameters["key"])) % 2:
                        case.path_parameters["key"] = SHARED_KEY
                    shorten_wait(case)
                    check(case)
                    if case.method == "GET":
                        of_get.append(case)

                fill_shared_key(session, base_url, siblings=1 + MODES.index(mode))
                try:
                    if operation.method.upper() == "HEAD" and of_get:  # generating costs more than sending
                        for case in of_get:
                            check(operation.Case(**{part: getattr(case, part) for part in REQUEST_PARTS}))
                    else:
                        check_generated(of_get)
                except Exception as error:
                    error.add_note(f"replay: --rng-seed {rng_seed} --rounds 1 --examples {examples}")
                    raise
    return counts


def has_copies(case: Case[Any]) -> bool:
    return not set(case.query or {}).isdisjoint(COPIES_PARAMETERS)


def shorten_wait(case: Case[Any]) -> None:
    """Cap ``wait``, because a long poll on an idle node blocks for all of it."""
    wait = (case.query or {}).get("wait")
    if isinstance(wait, int | float) and 0 < wait <= WAIT_S_MAX:
        case.query["wait"] = min(wait, 0.1)


def call(case: Case[Any], base_url: str, session: requests.Session) -> Response:
    """Send one request. Read only the first chunk of an unbounded stream."""
    request_kwargs = case.as_transport_kwargs(base_url=base_url)
    raw = session.request(**request_kwargs, timeout=TIMEOUT_S, stream=True, allow_redirects=False)
    media = raw.headers.get("Content-Type")
    is_watch = media == JSON_LINES_TYPE and "watch" in (case.query or {})
    if (media == EVENT_STREAM_TYPE or is_watch) and case.method != "HEAD":
        raw._content = next(raw.iter_content(None))
    else:
        assert raw.content is not None  # read to the end
    raw.close()
    return Response.from_requests(raw, verify=True)


def fill_shared_key(session: requests.Session, base_url: str, *, siblings: int) -> None:
    """Populate the key that half of the requests use, giving the ``mv`` key ``siblings`` values."""
    for kind in ("kv", "mv"):
        url = f"{base_url}/v1/{kind}/{SHARED_KEY}"
        session.delete(url, timeout=TIMEOUT_S)
        for number in range(siblings):
            session.put(url, data=f"{number}", headers={"Content-Type": "text/plain"}, timeout=TIMEOUT_S)


def check_headers(case: Case[Any], response: Response) -> None:
    """Check that the document names all headers for this status."""
    responses = case.operation.definition.raw["responses"]
    headers = resolved(case.operation.schema.raw_schema, responses[str(response.status_code)])["headers"]
    documented = {name.lower() for name in headers}
    unknown = {name.lower() for name in response.headers} - documented - TRANSPORT_HEADERS
    assert not unknown, f"{case.method} {case.path} {response.status_code} has undocumented headers {unknown}"


def main() -> None:
    parser = argparse.ArgumentParser(description="Fuzz the HTTP API of a node.")
    parser.add_argument("--seconds", type=float, default=1_200, help="begin no round later (default 1200)")
    parser.add_argument("--rounds", type=int, default=1_000_000, help="rounds at most")
    parser.add_argument("--examples", type=int, default=50, help="requests an operation and mode in a round")
    parser.add_argument("--rng-seed", type=int, default=int(time.time()), help="of the first round")
    arguments = parser.parse_args()
    started_s, counts = time.monotonic(), Counts()
    with LocalCluster(1, flags=("--allow-faults",)) as cluster:
        node = cluster.nodes[0]
        cluster.start()
        cluster.wait_ready()
        memory = MemoryWatch(node)
        for number in range(arguments.rounds):
            if time.monotonic() - started_s > arguments.seconds:
                break
            rng_seed = arguments.rng_seed + number
            counts += fuzz(node.url, examples=arguments.examples, rng_seed=rng_seed, without=(LEAVE,))
            node.check_alive()
            memory.sample(f"{counts.total():,} requests")
        print(memory)
    for (operation, status), count in sorted(counts.items()):
        print(f"{operation:32} {status} {count:8,}")
    took_s = time.monotonic() - started_s
    print(f"{counts.total():,} requests in {took_s:.0f} s, no violation; seeds from {arguments.rng_seed}")


if __name__ == "__main__":
    main()
