"""What the checkers learn about an operator's convergence check."""

from collections.abc import Mapping
from typing import NamedTuple

from kvgossip.replica.interface.status import ConvergenceReport
from tests.simulation.world.quorum_reads import StoredState


class PassedCheck(NamedTuple):
    node: str
    report: ConvergenceReport
    began_ms: int
    before: Mapping[str, StoredState]
    """The state of each node when the check began."""
    after: Mapping[str, StoredState]
    """The same when it passed, but only of the nodes that it lists."""
