"""Lifeguard's local health multiplier: a node that is slow itself takes longer to suspect others.

Source: Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure Detection"
(2017), section IV.A. A failed probe without a nack, or a local stall, raises the multiplier, and a successful
probe lowers it. It scales this node's probe interval and probe timeout.
"""

from kvgossip.config import Tuning


class LocalHealth:
    """The multiplier, which ranges from 1 (healthy) to ``health_multiplier_max``."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self.multiplier = 1

    def record_failure(self, points: int = 1) -> None:
        self.multiplier = min(self.multiplier + points, self._tuning.health_multiplier_max)

    def record_success(self) -> None:
        self.multiplier = max(self.multiplier - 1, 1)
