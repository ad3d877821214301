"""``GET /v1/keys``: lists keys of all data types for the web UI (``service/key_browser.py``).

``conflicts`` selects the ``mv`` keys that have siblings. Separators group keys into folders: with
``separators=/:``, the key ``a/b`` is listed as the folder ``a/``, and ``a:b`` as ``a:``.
"""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, compact_json_response
from kvgossip.api.keys.listing import read_limit
from kvgossip.model.ids import CLIENT_KINDS, Key, Kind
from kvgossip.model.permissions import Action
from kvgossip.service import large_reads
from kvgossip.service.caller import Caller
from kvgossip.service.key_browser import COUNTER, KeyFilter, browse

PARAMETERS = ("prefix", "search", "kind", "conflicts", "separator", "separators", "limit", "cursor")
SEPARATORS_MAX = 8
KINDS = {**{kind.name.lower(): kind for kind in CLIENT_KINDS}, COUNTER: Kind.KV}


async def get(caller: Caller, request: Request, _: Key, query: Query) -> BufferedResponse:
    prefix = query.get("prefix", "").encode()
    caller.permit.require_range((Action.READ,), prefix)
    kind = query.get("kind")
    only_conflicts = read_flag(query, "conflicts")
    if kind is not None and kind not in KINDS:
        raise ProblemError(Problem.BAD_PARAMETER, f"kind must be one of {', '.join(KINDS)}")
    kinds = CLIENT_KINDS if kind is None else (KINDS[kind],)
    key_filter = KeyFilter(
        kinds=tuple(candidate for candidate in kinds if candidate is Kind.MV or not only_conflicts),
        prefix=prefix,
        search=query.get("search", "").casefold(),
        separators=_read_separators(query),
        only_counters=kind == COUNTER,
        only_conflicts=only_conflicts,
    )
    limit = read_limit(query)
    page = await large_reads.build_page(
        caller, lambda bytes_max: browse(caller, key_filter, limit, query.get("cursor"), bytes_max=bytes_max)
    )
    return compact_json_response(page._asdict())


def _read_separators(query: Query) -> tuple[bytes, ...]:
    """Return ``separator`` as a single separator, plus one for each character of ``separators``."""
    characters = query.get("separators", "")
    if len(characters) > SEPARATORS_MAX:
        detail = f"separators takes at most {SEPARATORS_MAX} characters, as in separators=/:"
        raise ProblemError(Problem.BAD_PARAMETER, detail)
    return tuple(separator.encode() for separator in (query.get("separator", ""), *characters) if separator)
