"""What a run temporarily changes in a cluster: a partition through ``/v1/faults``, and a history policy."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from shlex import quote
from typing import Any

from kvgossip.client.http.urls import query_of
from kvgossip.lab.partition.node_client import NodeClient
from kvgossip.lab.partition.sides import Sides
from kvgossip.lab.partition.tasks import gather_all
from kvgossip.terminal.exit_code import CommandError, ExitCode

LEASE_S = 30.0
RENEW_S = 5.0


VERSIONS_MIN = 3
"""The loaded value of a key, and one write on each side."""
_PATH = "/v1/faults"


class InjectedPartition:
    """Separates some nodes from the others. All methods raise ``CommandError``.

    A node has a single set of fault rules, so every change is preceded by a read: rules that someone else has
    set are never replaced or removed. Our own rules expire unless they are renewed, so the cluster heals by
    itself if this process is killed or loses its connection.
    """

    def __init__(self, nodes: Sequence[NodeClient]) -> None:
        self._nodes = nodes
        self._dropped: dict[NodeClient, dict[str, list[str]]] = {}
        """The ``drop_to`` and ``drop_from`` that each node may have on our behalf."""
        self._lock = asyncio.Lock()

    async def check_possible(self) -> None:
        """Check that every node allows fault injection by this account, and has no rules."""
        await gather_all(map(self._check_unused, self._nodes))
        # Posting an empty set of rules drops nothing, but shows whether real rules would be accepted.
        await gather_all(node.json("POST", _PATH, {}) for node in self._nodes)  # needs the same permission

    async def cut(self, sides: Sides) -> None:
        """Separate the sides. Members without a client join the last one, so they cannot bridge the gap."""
        statuses = await gather_all(node.status() for node in self._nodes)
        peers = {member["peer"]: sides.groups[-1][0] for member in await self._nodes[0].members()}
        peers |= {status.peer: index for index, status in enumerate(statuses)}
        await gather_all(map(self._check_unused, self._nodes))
        for index, node in enumerate(self._nodes):
            self._dropped[node] = {
                "drop_to": sorted(peer for peer in peers if sides.drops(source=index, target=peers[peer])),
                "drop_from": sorted(peer for peer in peers if sides.drops(source=peers[peer], target=index)),
            }
        await gather_all(map(self._post, self._nodes))

    async def hold(self) -> None:
        """Renew the rules until the partition is healed. Fails if they were changed or have expired."""
        while self._dropped:
            await asyncio.sleep(RENEW_S)
            async with self._lock:
                await gather_all(map(self._renew, list(self._dropped)))

    async def heal(self) -> float:
        """End the partition, and return the monotonic time at which that began. Fails like ``hold``."""
        async with self._lock:
            await gather_all(map(self._check_ours, self._dropped))
            healed_s = time.monotonic()
            await gather_all(map(self._delete, list(self._dropped)))
        return healed_s

    async def release(self) -> None:
        """Remove whichever of our rules remain. A node that fails does not keep the others from healing.

        This is the cleanup after a run. Unlike ``heal``, it tolerates rules that have expired or changed.
        """

        async def release(node: NodeClient) -> None:
            if self._is_ours(node, await _rules(node)):
                await self._delete(node)

        await gather_all(map(release, list(self._dropped)))

    async def _renew(self, node: NodeClient) -> None:
        await self._check_ours(node)
        await self._post(node)

    async def _post(self, node: NodeClient) -> None:
        await node.json("POST", _PATH, {**self._dropped[node], "for_s": LEASE_S})

    async def _delete(self, node: NodeClient) -> None:
        await node.json("DELETE", _PATH)
        del self._dropped[node]

    async def _check_unused(self, node: NodeClient) -> None:
        rules = await _rules(node)
        if rules["drop_to"] or rules["drop_from"]:
            remaining_s = rules["heals_in_s"]
            expiry = "" if remaining_s is None else f"wait {remaining_s:.0f} s for them to expire, or "
            raise CommandError(
                f"{node.url} already has fault rules, which this command will not replace;"
                f" {expiry}remove them with DELETE {_PATH}",
                ExitCode.CONFLICT,
            )

    async def _check_ours(self, node: NodeClient) -> None:
        if not self._is_ours(node, await _rules(node)):
            raise CommandError(
                f"the partition did not hold: the fault rules of {node.url} were changed by someone else,"
                " expired, or were lost in a restart",
                ExitCode.CONFLICT,
            )

    def _is_ours(self, node: NodeClient, rules: Mapping[str, Any]) -> bool:
        """Recognize our rules by their peers and their expiry, since rules do not record an owner."""
        is_leased = rules["heals_in_s"] is not None and rules["heals_in_s"] <= LEASE_S
        return is_leased and all(rules[name] == peers for name, peers in self._dropped[node].items())


async def _rules(node: NodeClient) -> dict[str, Any]:
    try:
        return await node.json("GET", _PATH)
    except CommandError as error:
        if error.status != 404:
            raise
        reason = f"{node.url} does not allow fault injection; start every node with --allow-faults"
        raise CommandError(reason, ExitCode.USAGE) from None


class HistoryPolicy:
    """Records the lost writes of ``kv`` keys under a prefix. All methods raise ``CommandError``.

    If an existing policy already covers the prefix, it is used unchanged. Setting a nested policy and then
    switching it off would leave an exemption behind: a rule that disables history for the longer prefix.
    """

    def __init__(self, nodes: Sequence[NodeClient], prefix: str) -> None:
        self.nodes = nodes
        self._prefix = prefix
        self._is_covered = False
        self.may_be_on = False
        """True from just before the policy is set until it has been removed."""

    @property
    def remedy(self) -> str:
        return f"switch history off with `kvgossip history --keep off --prefix {quote(self._prefix)}`"

    async def check_possible(self, keep_s: int) -> None:
        """Check that every node can keep the history for this long. This changes nothing."""
        policy = (await gather_all(map(self._read_policy, self.nodes)))[0]
        self._is_covered = policy is not None
        if policy and (policy["keep_ms"] < keep_s * 1_000 or policy["versions"] < VERSIONS_MIN):
            raise CommandError(
                f"the history policy for the prefix {policy['prefix']!r} covers the benchmark's keys, but"
                f" --conflicts needs it to keep {VERSIONS_MIN} versions for at least {keep_s} s; raise its"
                " limits with `kvgossip history --keep`",
                ExitCode.CONFLICT,
            )

    async def switch_on(self, keep_s: int) -> None:
        """Set the policy on the first node, from which it replicates."""
        if not self._is_covered:
            self.may_be_on = True
            await self._put(self.nodes[0], f"{keep_s}s")

    async def switch_off(self) -> None:
        """Remove the policy, if it was set. The records then expire after their retention period."""
        failure = None
        for node in self.nodes if self.may_be_on else ():
            try:
                # Any node but the first can remove the policy only after it has received it.
                if failure is None or await self._read_policy(node):
                    await self._put(node, "off")
                    self.may_be_on = False
                    return
            except CommandError as error:
                failure = failure or error
        if failure is not None:
            raise failure

    async def _put(self, node: NodeClient, keep: str) -> None:
        await node.json("PUT", f"/v1/history/kv?{query_of({'prefix': self._prefix, 'keep': keep})}")

    async def _read_policy(self, node: NodeClient) -> dict[str, Any] | None:
        page = await node.json("GET", f"/v1/history/kv?{query_of({'prefix': self._prefix, 'limit': 1})}")
        policy: dict[str, Any] | None = page["policy"]
        return policy
