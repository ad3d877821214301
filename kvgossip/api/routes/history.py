"""The routes of the history: policies, versions, purges and reverts."""

from functools import partial

from kvgossip.api.history import policies, revert, versions
from kvgossip.api.http import query as max_wait
from kvgossip.api.http.problem import Problem
from kvgossip.api.keys import write_acks as copies
from kvgossip.api.routes.adapters import OF_READS, Data, Scope
from kvgossip.api.routes.keys import SPREADING
from kvgossip.api.routes.problems import OF_KEY, OF_MV_WRITE, OF_WRITE
from kvgossip.api.routes.route import ANY_ACCOUNT, OPERATE, READ, WRITE, Good, Route, reading
from kvgossip.api.session import HEADER
from kvgossip.model.ids import Kind

_OF_READ = (*OF_KEY, Problem.ROW_UNREADABLE, Problem.STALE)
_OF_VERSION = (Problem.UNKNOWN_VERSION, Problem.NO_VERSION_VALUE)
_OF_REVERT = (*OF_MV_WRITE, Problem.NO_HISTORY)


def _routes(kind: Kind, what: str) -> tuple[Route, ...]:
    name = kind.name.lower()
    history, reverts = f"/v1/history/{name}", f"/v1/revert/{name}"
    return (
        *reading(
            history + "/{key}",
            Data(versions.get, Scope.KEY, kind, can_watch=False),
            READ,
            f"List the versions of a {what} key, or read the value of one",
            Good(200, "The versions, newest first", schema="Versions"),
            Good(200, "With `version`, its value", ("Kv-Stamp", "Kv-Dot", "Kv-Expires"), "*/*", ""),
            problems=(*_OF_READ, *_OF_VERSION),
            query=(*versions.OF_KEY, *OF_READS),
            headers=(HEADER,),
        ),
        Route(
            "DELETE",
            history + "/{key}",
            Data(policies.purge, Scope.KEY, kind),
            OPERATE,
            f"Purge the values in the history of a {what} key; the current value is not changed",
            (
                Good(200, "The values were purged", ("Kv-Copies",), schema="Purged"),
                Good(202, SPREADING, ("Kv-Copies",), schema="Purged"),
            ),
            (*OF_WRITE, Problem.OLD_MEMBER),
            query=(copies.PARAMETER, max_wait.PARAMETER),
        ),
        *reading(
            history,
            Data(versions.get_many, Scope.PREFIX, kind, can_watch=False),
            READ,
            f"List the versions of {what} keys by prefix",
            Good(200, "One page of versions, grouped by key", schema="Versions"),
            problems=(*_OF_READ, Problem.BAD_CURSOR),
            query=(*versions.OF_PREFIX, *OF_READS),
            headers=(HEADER,),
        ),
        Route(
            "PUT",
            history,
            Data(partial(policies.put, kind)),
            OPERATE,
            f"Switch history on or off for the {what} keys with a prefix, in the whole cluster",
            (Good(200, "The policy that now applies to the prefix", schema="PolicySet"),),
            (*OF_WRITE, Problem.OLD_MEMBER),
            query=policies.PARAMETERS,
        ),
        Route(
            "POST",
            reverts + "/{key}",
            Data(revert.post, Scope.KEY, kind),
            WRITE,
            f"Revert a {what} key to a version or a time",
            (Good(200, "What was done or, with `dry-run`, would be done", schema="Reverted"),),
            (*_OF_REVERT, *_OF_VERSION, Problem.VERSION_EXPIRED, Problem.BAD_TTL),
            query=(*revert.OF_KEY, max_wait.PARAMETER),
            headers=(HEADER,),
        ),
        Route(
            "POST",
            reverts,
            Data(revert.post_many, Scope.PREFIX, kind),
            WRITE,
            f"Revert the {what} keys with a prefix to a time, one page per request",
            (Good(200, "What was done or, with `dry-run`, would be done", schema="Reverted"),),
            (*_OF_REVERT, Problem.BAD_CURSOR),
            query=(*revert.OF_PREFIX, max_wait.PARAMETER),
            headers=(HEADER,),
        ),
    )


OF_HISTORY: tuple[Route, ...] = (
    *reading(
        "/v1/history",
        Data(policies.get),
        ANY_ACCOUNT,
        "List the history policies that concern keys which the account may read",
        Good(200, "The policies", schema="Policies"),
        problems=(Problem.NOT_READY, Problem.INCOMPLETE),
    ),
    *_routes(Kind.KV, "last-write-wins"),
    *_routes(Kind.MV, "multi-value"),
)
