"""The history policy that ``--conflicts`` sets for the prefix of one run, and removes afterwards.

If an existing policy already covers the prefix, it is used unchanged. Setting a nested policy and then
switching it off would leave an exemption behind: a rule that disables history for the longer prefix.

A policy tells the cluster to record the versions of the keys under a prefix. The benchmark reads those
records to learn which writes lost a last-write-wins conflict.
"""

from collections.abc import Sequence
from shlex import quote
from typing import Any

from kvgossip.cli.bench.node_client import NodeClient
from kvgossip.cli.bench.tasks import gather_all
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.client.http.urls import query_of

VERSIONS_MIN = 3
"""The loaded value of a key, and one write on each side."""


class HistoryPolicy:
    """History for the ``kv`` keys with a prefix. All methods raise ``CommandError``."""

    def __init__(self, nodes: Sequence[NodeClient], prefix: str) -> None:
        self._nodes = nodes
        self._prefix = prefix
        self._is_covered = False
        self.may_be_on = False
        """True from just before the policy is set until it has been removed."""

    @property
    def remedy(self) -> str:
        return f"switch history off with `kvgossip history --keep off --prefix {quote(self._prefix)}`"

    async def check_possible(self, keep_s: int) -> None:
        """Check that every node can keep the history for this long. This changes nothing."""
        policy = (await gather_all(map(self._read_policy, self._nodes)))[0]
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
            await self._put(self._nodes[0], f"{keep_s}s")

    async def switch_off(self) -> None:
        """Remove the policy, if it was set. The records then expire after their retention period."""
        failure = None
        for node in self._nodes if self.may_be_on else ():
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
        try:
            page = await node.json("GET", f"/v1/history/kv?{query_of({'prefix': self._prefix, 'limit': 1})}")
        except CommandError as error:
            if error.status != 404:
                raise
            reason = f"{node.url} runs a release without history; upgrade every node, or omit --conflicts"
            raise CommandError(reason, ExitCode.USAGE) from None
        policy: dict[str, Any] | None = page["policy"]
        return policy
