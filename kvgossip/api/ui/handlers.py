"""``/ui`` shows the cluster and its keys, and ``/ui/lab`` how gossip works. ``/`` leads to ``/ui``.

Both are for everybody, since they hold nothing: what they show, they ask the API for, with the account of
their reader.
"""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import FOR_BROWSERS, Answer, lines_of
from kvgossip.api.ui.document import Document, read_document
from kvgossip.runtime.node import Node

_SANDBOX = "Content-Security-Policy"
_SANDBOX_LINE = lines_of({_SANDBOX: FOR_BROWSERS[_SANDBOX]}).encode()
_WHERE = b"The page of this node is at /ui, and its API is described at /openapi.json.\n"


class _OwnPage(Answer):
    """It runs its own scripts, which no stored value may."""

    def encode(self, *, is_head: bool, connection: str) -> bytes:
        return super().encode(is_head=is_head, connection=connection).replace(_SANDBOX_LINE, b"", 1)


async def home(node: Node, request: Request) -> Answer:
    """The address is relative, so it is right behind a proxy that adds a prefix."""
    return Answer(303, {"Location": "ui", "Content-Type": "text/plain"}, _WHERE)


async def operators(node: Node, request: Request) -> Answer:
    return _answer(request, read_document("operators.html", asked="'self'", facts=_facts(node)))


async def laboratory(node: Node, request: Request) -> Answer:
    """It asks each node by itself, because in a cut nobody sees the other side."""
    if node.laboratory is None:
        raise ProblemError(
            Problem.UNKNOWN_PATH, "the lab is available only on nodes started with --allow-faults"
        )
    return _answer(request, read_document("lab.html", asked="'self' http: https:", facts=_facts(node)))


def _facts(node: Node) -> tuple[str, ...]:
    given = (("accounts", node.guard), ("laboratory", node.laboratory))
    return tuple(name for name, part in given if part is not None)


def _answer(request: Request, page: Document) -> Answer:
    if page.etag in request.headers.get("If-None-Match", ""):
        return _OwnPage(304, page.headers)
    return _OwnPage(200, page.headers, page.body)
