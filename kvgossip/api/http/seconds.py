"""Parameters that are a time: a number of seconds, or a duration such as ``1m30s``."""

from kvgossip.api.http.query import Query
from kvgossip.service.caller import parse_seconds


def read_seconds(query: Query, name: str, *, default: float | None, at_most: float) -> float | None:
    """``default`` if the parameter is not there. Raises ``OperationError``."""
    return parse_seconds(name, query[name], at_most) if name in query else default
