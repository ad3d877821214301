"""Runs the cells of one state, all at once, and reports each one that has a wrong result."""

from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.service.copies.cluster import Cluster
from tests.service.copies.front_ends import FRONT_ENDS, Cell, Goal, Outcome, Result, instrumented
from tests.service.copies.requests import IDEMPOTENCY_KEY, INCREMENTED, REQUESTS, Role
from tests.waiting import until

Selector = Callable[[Cell], bool]
ALL = Goal("all")


class Cells:
    def __init__(self, cluster: Cluster, select: Selector = lambda cell: True) -> None:
        cells = (
            Cell(request, name)
            for request in REQUESTS
            for name, front_end in FRONT_ENDS.items()
            if front_end.supports(request)
        )
        self._cluster = cluster
        self._cells = list(filter(select, cells))
        self._results: dict[Cell, Future[Result]] = {}
        self._holders: dict[Cell, list[str]] = {}
        """The nodes that showed a cell's effect right after its response."""
        self._earlier_holders: dict[Cell, list[str]] = {}
        """Those that seemed to show it before, such as a node that never had the key to delete."""

    # -- the data

    def write_old(self, node: str = "a") -> None:
        assert self._cluster.call(node, "PUT", "/v1/history/kv?prefix=history&keep=3600").status < 300
        for cell, headers in self._write_all(node, "old", ALL):
            cell.versions["OLD_ETAG"] = headers.get("etag", "")

    def write_latest(self, node: str = "a", goal: Goal = ALL) -> None:
        for cell, headers in self._write_all(node, "latest", goal):
            cell.versions.update(LATEST_ETAG=headers.get("etag", ""), CONTEXT=headers.get("kv-context", ""))

    def write_data(self) -> None:
        self.write_old()
        self.write_latest()

    def _write_all(self, node: str, step: str, goal: Goal) -> Iterable[tuple[Cell, dict[str, str]]]:
        """Return the response headers. Concurrent writes cost less, because they share commits."""

        def write(cell: Cell) -> tuple[Cell, dict[str, str]]:
            return cell, self._write(node, cell, getattr(cell.request.data, step), goal)

        with ThreadPoolExecutor(32) as threads:
            return list(threads.map(write, self._cells))

    def _write(self, node: str, cell: Cell, text: str, goal: Goal) -> dict[str, str]:
        if not text:
            return {}
        headers = IDEMPOTENCY_KEY if cell.request.data is INCREMENTED else {}
        response = self._cluster.call(node, *cell.http_request(text, goal), headers=headers)
        assert response.status in (200, 201, 204), response
        return response.headers

    # -- the requests

    def send(self, goal: Goal) -> None:
        with self.sending(goal):
            pass

    @contextmanager
    def sending(self, goal: Goal) -> Iterator[None]:
        """Start all requests, and wait for their results after the block."""
        deletes = (cell for cell in self._cells if cell.request.role is Role.DELETE)
        self._earlier_holders = {cell: ["own"] for cell in deletes if self._has_effect("own", cell)}
        with instrumented(goal) as fast_keys, ThreadPoolExecutor(len(self._cells)) as threads:
            self._results = {cell: threads.submit(self._send, cell, goal) for cell in self._cells}
            yield
        for cell in self._cells:
            if cell.key in ("put.fast-path", "put.router"):
                assert (cell.key in fast_keys) == (cell.front_end == "fast-path")

    def wait_for_results(self, select: Selector) -> None:
        results = [result for cell, result in self._results.items() if select(cell)]
        until(lambda: all(result.done() for result in results), "the selected requests have ended")

    def wait_until_blocked(self) -> None:
        """Wait until the node has a wait for its peers for each request that has not ended."""

        def is_blocked() -> bool:
            return sum(not result.done() for result in self._results.values()) <= self._cluster.wait_count

        until(is_blocked, "the requests wait for other nodes")

    def wait_until_stored(self, node: str) -> None:
        for cell in self._cells:
            until(lambda: self._has_effect(node, cell), f"{node} has stored {cell.key}")  # noqa: B023

    def _send(self, cell: Cell, goal: Goal) -> Result:
        result = cell.send(self._cluster, goal)
        if cell.request.effect is not None:
            self._holders[cell] = [
                name for name in list(self._cluster.servers) if self._has_effect(name, cell)
            ]
        return result

    def _has_effect(self, node: str, cell: Cell) -> bool:
        target, status, body, has_ttl = cell.request.effect
        response = self._cluster.call(node, "GET", cell.fill(target))
        has_body = body in (None, response.body.decode().strip())
        return response.status == status and has_body and ("kv-expires" in response.headers) == has_ttl

    # -- the results

    def check(self, outcomes: Mapping[Role, Outcome], *, stored_on: int, reachable: int) -> None:
        """Fail with a line for each wrong cell.

        At least ``stored_on`` nodes must show the effect of a request, and no response may count more than
        ``reachable`` copies.
        """
        is_goal_met = Outcome.SUCCESS in outcomes.values()
        lines = []
        for cell, future in self._results.items():
            result, expected = future.result(), outcomes[cell.request.role]
            if cell.is_batch and outcomes[Role.DELETE] is Outcome.REFUSED:
                expected = Outcome.REFUSED  # a batch catches up, whatever its lines are
            if result.outcome not in expected:
                problems = [f"{result.outcome.name} instead of {expected.name}"]
            else:
                problems = [*_text_problems(cell, result), *_header_problems(result, is_goal_met, reachable)]
                is_due = cell in self._holders and result.outcome is not Outcome.REFUSED
                if is_due and len(self._holders[cell]) < stored_on:
                    problems.append(f"only {self._holders[cell]} have the right state")
            new_holders = set(self._holders.get(cell, ())) - set(self._earlier_holders.get(cell, ()))
            if result.outcome is Outcome.REFUSED and cell.request.changes_data and new_holders:
                problems.append("it was refused, but has taken effect")
            if problems:
                lines.append(f"{cell.key}: {', '.join(problems)}: {result.text[:300]!r}")
        if lines:
            pytest.fail("\n".join([f"{len(lines)} of {len(self._cells)} cells:", *lines]), pytrace=False)

    def mentioning(self, text: str) -> set[str]:
        """Return the keys of the cells whose result contains ``text``."""
        return self.keys(lambda cell: text in self._results[cell].result().text)

    def keys(self, select: Selector) -> set[str]:
        return {cell.key for cell in self._cells if select(cell)}


def _text_problems(cell: Cell, result: Result) -> Iterable[str]:
    has_latest = "latest" in result.text or b64encode(b"latest").decode() in result.text
    if cell.request.role is Role.READ and result.outcome is Outcome.SUCCESS and not has_latest:
        yield "the read is stale"


def _header_problems(result: Result, is_goal_met: bool, reachable: int) -> Iterable[str]:
    if result.headers is None or result.outcome is Outcome.REFUSED:
        return
    if ("kv-missing" in result.headers) == is_goal_met:
        yield "Kv-Missing is present" if is_goal_met else "Kv-Missing is absent"
    count, member_count = map(int, result.headers.get("kv-copies", "0/0").split("/"))
    if count > reachable or (result.outcome is Outcome.SUCCESS and count <= member_count // 2):
        yield f"Kv-Copies is {count}/{member_count}"
