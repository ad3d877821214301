"""Local health multiplier: a node that is slow itself waits longer before it blames others.

Source: Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure Detection"
(2017), section IV.A. A failed probe without a nack, and a stall of this node, raise the multiplier; an
answered probe lowers it. Intervals and time-outs of this node's probes are multiplied by it.
"""

from kvgossip.config import Tuning


class LocalHealth:
    """The multiplier: from 1 (this node is well) to ``health_multiplier_max``."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self.multiplier = 1

    def record_failure(self, points: int = 1) -> None:
        self.multiplier = min(self.multiplier + points, self._tuning.health_multiplier_max)

    def record_success(self) -> None:
        self.multiplier = max(self.multiplier - 1, 1)
