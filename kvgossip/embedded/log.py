"""Forwards an embedded node's events to the logger ``kvgossip.node``."""

import logging
from io import StringIO

from kvgossip.embedded.local_discovery import is_discovery_address
from kvgossip.runtime.telemetry.log import Level, Log

_LEVELS = {Level.INFO: logging.INFO, Level.WARNING: logging.WARNING, Level.ERROR: logging.ERROR}
_logger = logging.getLogger("kvgossip.node")


class EmbeddedLog(Log):
    """Passes JSON lines to ``logging`` from its own thread, so a slow handler does not stall the node."""

    def __init__(self, *, node: str, cluster: str | None, scans_ports: bool) -> None:
        """With ``scans_ports``, seeds cover a range of local ports, so an unused port is logged as INFO."""
        self._scans_ports = scans_ports
        super().__init__(node=node, cluster=cluster, stream=StringIO())  # not a terminal: lines are JSON

    def _level(self, name: str, fields: dict[str, str | int]) -> Level:
        if self._scans_ports and name == "peer-unreachable" and is_discovery_address(str(fields["peer"])):
            return Level.INFO
        # The field ``seeds`` means that no seed was reachable, so this was the only worker on the host.
        if self._scans_ports and name == "node-left" and "seeds" in fields:
            return Level.INFO
        return super()._level(name, fields)

    def _emit(self, level: Level, line: str) -> None:
        _logger.log(_LEVELS[level], "%s", line)
