"""A source and a destination on loopback, and mirrors between them that run one step at a time."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from kvgossip.cli.main import main
from kvgossip.config import Tuning
from kvgossip.model.database_names import with_binary_prefix
from kvgossip.tools.mirror.acceptance import Override
from kvgossip.tools.mirror.cluster import Cluster
from kvgossip.tools.mirror.source_record import RecordFile
from kvgossip.tools.mirror.status import State, Status
from kvgossip.tools.mirror.supervisor import Supervisor
from tests.api.server import RunningServer, url_of
from tests.security.accounts import token, write_accounts
from tests.waiting import DEADLINE_S, until

StepUntil = Callable[[Callable[[], object]], None]
ADMIN = {"Authorization": "Bearer admin"}
NO_GC = Tuning(frontier_interval_ms=3_600_000)
"""Garbage collection invalidates tokens, so a test's result would depend on when it runs."""
EVERY_TYPE = (
    {"key": "app/text", "value": "a", "type": "text/html", "ttl": 3_600},
    {"key": "app/binary", "value_base64": "/wA="},
    {"key": "app/visits", "op": "add", "add": 7},
    {"key": "app/cart", "kind": "mv", "value": "milk"},
    {"key": "app/cart", "kind": "mv", "value": "eggs", "ttl": 3_600},
    {"key": "app/admins", "kind": "set", "member": "ada"},
    {"key": "app/admins", "kind": "set", "op": "touch", "ttl": 7_200},
    {"key": "app/site", "kind": "map", "field": "theme", "value": "dark", "ttl": 3_600},
    {"key": "app/site", "kind": "map", "field": "hits", "op": "add", "add": 2},
)


def write(server: RunningServer, *operations: dict[str, object]) -> None:
    body = "".join(json.dumps({"op": "put", **operation}) + "\n" for operation in operations)
    for line in server.call("POST", "/v1/batch", body.encode(), ADMIN).body.splitlines():
        assert json.loads(line)["status"] < 300, line


def contents(server: RunningServer, prefix: str = "app/") -> set[str]:
    """Every value with its name, content type and TTLs."""
    fields = ("member", "field", "value", "value_base64", "type", "expires_ms", "expiries")
    found = set()
    for listing in ("kv?values&", "mv?values&", "set?", "map?"):
        reply = server.call(
            "GET", f"/v1/{listing}prefix={prefix}", None, ADMIN | {"Accept": "application/x-ndjson"}
        )
        for item in map(json.loads, reply.body.splitlines()):
            found |= {
                repr((listing, item["key"], *map(value.get, fields))) for value in item.get("values", [item])
            }
    return found


@dataclass
class Sites:
    source: RunningServer
    destination: RunningServer
    directory: Path

    def mirror_once(self, *flags: str, source: str = "", account: str = "reader") -> int:
        urls = ["--from", source or url_of(self.source), "--to", url_of(self.destination)]
        credentials = ["--from-token-file", str(self.directory / account)]
        return main(["mirror", "--once", "--prefix", "app/", *urls, *credentials, *flags])

    def are_equal(self) -> bool:
        return contents(self.source) == contents(self.destination)

    @contextmanager
    def following(self) -> Iterator[StepUntil]:
        """Start a mirror, and yield a function that runs it until a condition holds."""
        source = Cluster("--from", url_of(self.source), DEADLINE_S, token_file=self.directory / "reader")
        destination = Cluster("--to", url_of(self.destination), DEADLINE_S)
        status = Status()
        supervisor = Supervisor(source, destination, ["app/"], RecordFile(self.directory / "state"), status)

        def step_until(condition: Callable[[], object]) -> None:
            until(lambda: condition() or mirror.step(), pause_s=0)

        with closing(supervisor.connect()) as mirror:
            mirror.start()
            step_until(lambda: status.state is State.FOLLOWING)
            yield step_until


def grant(directory: Path, permission: str) -> None:
    write_accounts(
        directory / "accounts",
        admin=[token("admin"), "write", "operate"],
        reader=[token("reader"), permission],
    )


def revert_to_0_5_0(
    path: Path, source: RunningServer, destination: RunningServer, prefix: str, **more_fields: object
) -> None:
    """Leave the state file that release 0.5.0 saved for an account without ``observe``, and no marker."""
    for marker in destination.get(f"/v1/mirrors?prefix={prefix.partition('/')[0]}/").json()["mirrors"]:
        link = marker["link"]
        target = f"/v1/mirrors?prefix={link['prefix']}&source={link['source']}"
        assert destination.call("DELETE", target).status == 204
    keys = source.call("GET", f"/v1/kv?keys&prefix={prefix}", None, ADMIN).json()["keys"]
    get = json.dumps({"op": "get", "key": keys[0]}).encode()
    dot = json.loads(source.call("POST", "/v1/batch", get, ADMIN).body.splitlines()[0])["dot"]
    first_range = with_binary_prefix(prefix.encode())[0].decode()
    page = source.call("GET", f"/v1/kv?prefix={first_range}&watch&only-new&keys&wait=0", None, ADMIN).json()
    record = {
        "sessions": json.loads(path.read_text())["sessions"],
        "cluster_id": None,
        "writers": [dot.partition("-")[0]],
        "watch_token": page["token"],
    }
    path.write_text(json.dumps(record | more_fields))


class Mirror:
    """A running mirror, which works only when a test calls it."""

    def __init__(self, source: str, destination: str, prefixes: list[str], state: Path, override: Override):
        self.status = Status()
        clusters = Cluster("--from", source, DEADLINE_S), Cluster("--to", destination, DEADLINE_S)
        self.supervisor = Supervisor(*clusters, prefixes, RecordFile(state), self.status, override)
        self.replicator = self.supervisor.connect()
        self.replicator.start()

    def step(self) -> None:
        self.supervisor.step(self.replicator)

    def step_until(self, condition: Callable[[], object]) -> None:
        until(lambda: condition() or self.step(), pause_s=0)

    def close(self) -> None:
        self.replicator.close()
