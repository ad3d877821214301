"""The runtime of an embedded node that is ephemeral unless its own tags say otherwise."""

from dataclasses import replace

from kvgossip.model.member import EPHEMERAL_TAG, TAGS_MAX, TEXT_BYTES_MAX
from kvgossip.runtime import node as runtime
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log

_TAG_BYTES_MAX = TEXT_BYTES_MAX // 2
"""Tags of this size fit in a member record beside any name and addresses. ASCII tags never exceed it."""


class EphemeralNode(runtime.Node):
    """A node that adds ``EPHEMERAL_TAG`` to its initial tags, and to any that replace them."""

    def __init__(
        self, settings: Settings, *, log: Log, api_bound: Endpoint | None, scans_local_ports: bool = False
    ) -> None:
        tag = tuple(f"{key}={value}" for key, value in _with_default(settings.tags))
        super().__init__(
            replace(settings, tag=tag), log=log, api_bound=api_bound, scans_local_ports=scans_local_ports
        )

    def set_tags(self, tags: tuple[tuple[str, str], ...]) -> None:
        super().set_tags(_with_default(tags))


def _with_default(tags: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Add the tag, unless ``tags`` has its key or leaves no room. A default must not get them rejected."""
    merged = tuple(sorted(dict((EPHEMERAL_TAG, *tags)).items()))
    size = sum(len((key + value).encode(errors="replace")) for key, value in merged)
    return merged if len(merged) <= TAGS_MAX and size <= _TAG_BYTES_MAX else tags
