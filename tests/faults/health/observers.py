"""The observers. Each returns its cell of the table.

Some reactions are promised only eventually. Their observers take the expected cell, which decides only what
they wait for. A client that must stay gets no second chance.
"""

from contextlib import ExitStack
from functools import partial
from itertools import count

import redis
from redis.sentinel import Sentinel

from kvgossip import Client
from kvgossip.cli.main import main
from kvgossip.client.errors import RequestError
from kvgossip.client.following.follower import Follower
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import call, get, has_key, status
from tests.faults.health.cluster import REDIS_PORT, Cluster, host, problems, write, write_bulk
from tests.faults.health.table import Row
from tests.waiting import DEADLINE_S, until

ROUND_COUNT = 20
LARGE_BYTES = 10_000
OVERTAKING_COUNT = 5
"""A value was held back if this many later ones overtake it, each written after the previous has arrived."""
_numbers = count()


class Observers(ExitStack):
    """Connects one client of each kind to the subject. ``observe`` adds a new one, and both must agree."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self._cluster = cluster
        self._clients: list[Client] = []
        self._followers: list[Follower] = []
        self._sentinel_clients: list[redis.Redis] = []

    def connect(self) -> None:
        self._add_clients()
        cells = self._python_client(), self._follower("stays"), self._sentinel_client("stays")
        assert cells == ("stays",) * 3

    def observe(self, expected: Row) -> Row:
        subject = self._cluster.subject
        names = set() if expected.problem is None else set(expected.problem.split(", "))
        if names:
            until(lambda: names <= problems(subject, names), f"the subject reports {expected.problem}")
        self._add_clients()
        transient = {"isolated"} if expected.follower == "may move" else set()
        return Row(
            max_staleness=self._max_staleness(expected.max_staleness),
            other_nodes=self._other_nodes(),
            python_client=self._python_client(),
            sentinel_client=self._sentinel_client(expected.sentinel_client),
            follower=self._follower(expected.follower),
            readyz=str(call(subject, "GET", "/readyz").status),
            status=self._status(),
            problem=", ".join(sorted(problems(subject, names) - transient)) or None,
        )

    def check_clients_work(self) -> None:
        """Assert that all clients write and follow again, whichever node they have ended up with."""
        for writer in (*self._clients, *self._sentinel_clients):
            value = str(next(_numbers))
            writer.set("flags/flag", value.encode())
            self._wait_for_followers(value)

    def _add_clients(self) -> None:
        nodes = self._cluster.nodes
        urls = [node.url for node in nodes]
        self._clients.append(self.enter_context(Client(urls, timeout=DEADLINE_S)))
        following = self.enter_context(Client(urls))
        self._followers.append(self.enter_context(following.follow("flags/", wait=DEADLINE_S)))
        options = {"socket_timeout": DEADLINE_S, "socket_connect_timeout": DEADLINE_S}
        sentinel = Sentinel([(host(node), REDIS_PORT) for node in nodes], sentinel_kwargs=options)
        for connection in sentinel.sentinels:
            self.callback(connection.close)
        self._sentinel_clients.append(self.enter_context(sentinel.master_for("mymaster", **options)))

    def _status(self) -> str:
        command = ["status", "--url", self._cluster.subject.url]
        codes = main(command), main([*command, "--local"])
        return {
            (ExitCode.OK, ExitCode.OK): "passes",
            (ExitCode.UNHEALTHY, ExitCode.OK): "fails, except with --local",
            (ExitCode.UNHEALTHY, ExitCode.UNHEALTHY): "fails",
        }.get(codes, f"exits with {codes}")

    def _python_client(self) -> str:
        def writes_elsewhere() -> int:
            return sum(status(node)["requests"]["writes"] for node in self._cluster.others)

        def try_write(client: Client) -> str:
            key, earlier_count = f"python/{next(_numbers)}", writes_elsewhere()
            try:
                client.set(key, "v")
            except RequestError as error:
                return "write fails" if getattr(error, "problem", "") == "disk-full" else repr(error)
            cell = "moves" if writes_elsewhere() > earlier_count else "stays"
            assert client.get(key) == "v"
            return cell

        return _agreed([try_write(client) for client in self._clients])

    def _follower(self, expected: str) -> str:
        """The followers must also deliver a write that was made where they are expected to be."""
        cluster = self._cluster

        def locate() -> str:
            urls = [follower._tracker.source.url for follower in self._followers]
            return _agreed(["stays" if url == cluster.subject.url else "moves" for url in urls])

        if expected == "moves":
            until(lambda: locate() == "moves", "the followers leave")
        value = str(next(_numbers))
        write(cluster.second if expected == "moves" else cluster.subject, "flags/flag", value)
        self._wait_for_followers(value)
        return expected if expected == "may move" else locate()

    def _wait_for_followers(self, value: str) -> None:
        until(
            lambda: all(each.get("flag") == value.encode() for each in self._followers),
            "the followers see a write",
        )

    def _sentinel_client(self, expected: str) -> str:
        def locate(client: redis.Redis) -> str:
            is_here = client.client_info()["laddr"] == f"{host(self._cluster.subject)}:{REDIS_PORT}"
            return "stays" if is_here else "moves"

        def have_moved() -> bool:
            return all(locate(client) == "moves" for client in self._sentinel_clients)

        if expected == "moves":
            until(have_moved, "the Sentinel clients leave", ignoring=redis.ConnectionError, pause_s=0.2)
        for client in self._sentinel_clients:
            assert client.set(f"sentinel/{next(_numbers)}", "v")
        return _agreed([locate(client) for client in self._sentinel_clients])

    def _max_staleness(self, expected: str) -> str:
        """Read a key that both other nodes have just stored."""
        cluster, value = self._cluster, str(next(_numbers))
        write(cluster.second, "fresh", value)
        until(lambda: get(cluster.third, "fresh").body == value.encode(), "both peers have the write")

        def read() -> str:
            target = f"/v1/kv/fresh?max-staleness={cluster.staleness_s}&max-wait=3"
            response = call(cluster.subject, "GET", target)
            if response.status == 503:
                return "rejected" if response.problem == "stale" else response.problem
            return "served" if response.body == value.encode() else "served with outdated data"

        if expected == "served":
            return until(lambda: (cell := read()) != "rejected" and cell, "the read is served") or ""
        return read()

    def _other_nodes(self) -> str:
        """A writer that waits for the subject holds large values back, and small ones then overtake them.

        One or two may overtake a value that has to be fetched. The writer may also wait in a few rounds,
        before it knows that the subject is slow.
        """
        writer, reader = self._cluster.others

        def is_held_back(large: str) -> bool:
            for _ in range(OVERTAKING_COUNT):
                small = f"small/{next(_numbers)}"
                write(writer, small, "v")
                until(partial(has_key, reader, small), "a small value is replicated")
                if has_key(reader, large):
                    return False
            until(partial(has_key, reader, large), "the large value is replicated")
            return True

        larges = (write_bulk(writer, f"large/{next(_numbers)}", LARGE_BYTES) for _ in range(ROUND_COUNT))
        held_count = sum(map(is_held_back, larges))
        print(f"{held_count} of {ROUND_COUNT} large values were held back")
        return "delayed" if held_count > ROUND_COUNT // 4 else "unaffected"


def _agreed(cells: list[str]) -> str:
    return cells[0] if len(set(cells)) == 1 else f"the earlier client {cells[0]}, and the new one {cells[1]}"
