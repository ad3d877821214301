"""The runtime of an embedded node that is ephemeral unless its own tags say otherwise."""

from dataclasses import replace

from kvgossip.model.member import EPHEMERAL_TAG
from kvgossip.runtime import node as runtime
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.reserved_tags import with_default
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log


class EphemeralNode(runtime.Node):
    """A node that adds ``EPHEMERAL_TAG`` to its initial tags, and to any that replace them."""

    def __init__(
        self, settings: Settings, *, log: Log, api_bound: Endpoint | None, scans_local_ports: bool = False
    ) -> None:
        tag = tuple(f"{key}={value}" for key, value in with_default(settings.tags, EPHEMERAL_TAG))
        super().__init__(
            replace(settings, tag=tag), log=log, api_bound=api_bound, scans_local_ports=scans_local_ports
        )

    def set_tags(self, tags: tuple[tuple[str, str], ...]) -> None:
        super().set_tags(with_default(tags, EPHEMERAL_TAG))
