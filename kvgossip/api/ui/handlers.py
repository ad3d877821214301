"""Serves the dashboard at ``/ui`` and the gossip visualization at ``/ui/lab``.

The pages are public because they contain no data. They fetch it from the API with the user's credentials.

Each page is one self-contained HTML document. Scripts and styles are edited as separate files in this
directory and inlined once, so the browser needs only one request. The Content Security Policy allows them by
hash. ``'self'`` would be unsafe, because stored values are served from the same origin.

Source: W3C, "Content Security Policy Level 3", sections 2.3.1 (hashes) and 6.7.3.
"""

import re
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from hashlib import sha256
from pathlib import Path

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import SECURITY_HEADERS, BufferedResponse, format_headers
from kvgossip.runtime.node import Node

ASSET_DIRECTORY = Path(__file__).parent
_ASSET_TAG = re.compile(r'<script src="([\w.]+)"></script>|<link rel="stylesheet" href="([\w.]+)">')
_INLINE = re.compile(r"<(script|style)>(.*?)</\1>", re.DOTALL)
_CSP_TEMPLATE = (
    "default-src 'none'; script-src {script}; style-src {style}; connect-src {connect}; img-src data:;"
    " base-uri 'none'; form-action 'none'; frame-ancestors 'none';"
    " require-trusted-types-for 'script'; trusted-types 'none'"
)

_CSP_HEADER = "Content-Security-Policy"
_SANDBOX_LINE = format_headers({_CSP_HEADER: SECURITY_HEADERS[_CSP_HEADER]}).encode()
_REDIRECT_BODY = b"The page of this node is at /ui, and its API is described at /openapi.json.\n"


@dataclass(frozen=True, slots=True)
class Document:
    body: bytes
    etag: str
    headers: Mapping[str, str]


@cache
def build_document(name: str, *, connect_src: str, features: tuple[str, ...] = ()) -> Document:
    """Assemble a page whose scripts may connect to the CSP sources in ``connect_src``.

    The node's ``features`` (``accounts``, ``laboratory``) become data attributes for the scripts to read.
    """
    text = _ASSET_TAG.sub(_inline_asset, (ASSET_DIRECTORY / name).read_text("utf-8"))
    attributes = "".join(f' data-{feature}="1"' for feature in features)
    text = text.replace('<html lang="en">', f'<html lang="en"{attributes}>', 1)
    hashes: dict[str, list[str]] = {"script": [], "style": []}
    for tag, code in _INLINE.findall(text):
        hashes[tag].append(f"'sha256-{b64encode(sha256(code.encode()).digest()).decode()}'")
    body = text.encode()
    etag = f'"{sha256(body).hexdigest()[:32]}"'
    policy = _CSP_TEMPLATE.format(
        connect=connect_src, **{tag: " ".join(sources) for tag, sources in hashes.items()}
    )
    headers = {
        "Content-Type": "text/html; charset=utf-8",
        "Content-Security-Policy": policy,
        "Referrer-Policy": "no-referrer",
        "ETag": etag,
    }
    if "accounts" in features:  # keeps a signed-in page out of the back/forward cache (see account.js)
        headers["Cache-Control"] = "no-store"
    return Document(body, etag, headers)


class _UnsandboxedResponse(BufferedResponse):
    """A response without the default CSP sandbox, so that the UI's scripts can run."""

    def encode(self, *, is_head: bool, connection: str) -> bytes:
        return super().encode(is_head=is_head, connection=connection).replace(_SANDBOX_LINE, b"", 1)


async def home(node: Node, request: Request) -> BufferedResponse:
    """Redirect to the UI with a relative URL, which also works behind a proxy that adds a prefix."""
    return BufferedResponse(303, {"Location": "ui", "Content-Type": "text/plain"}, _REDIRECT_BODY)


async def dashboard(node: Node, request: Request) -> BufferedResponse:
    return _page_response(
        request, build_document("operators.html", connect_src="'self'", features=_enabled_features(node))
    )


async def lab(node: Node, request: Request) -> BufferedResponse:
    """Serve the lab page. It queries all nodes, because no single one sees both sides of a partition."""
    if node.laboratory is None:
        raise ProblemError(
            Problem.UNKNOWN_PATH, "the lab is available only on nodes started with --allow-faults"
        )
    return _page_response(
        request,
        build_document("lab.html", connect_src="'self' http: https:", features=_enabled_features(node)),
    )


def _enabled_features(node: Node) -> tuple[str, ...]:
    features = (("accounts", node.guard), ("laboratory", node.laboratory))
    return tuple(name for name, component in features if component is not None)


def _page_response(request: Request, page: Document) -> BufferedResponse:
    if page.etag in request.headers.get("If-None-Match", ""):
        return _UnsandboxedResponse(304, page.headers)
    return _UnsandboxedResponse(200, page.headers, page.body)


def _inline_asset(match: re.Match[str]) -> str:
    script, style = match.groups()
    tag = "script" if script else "style"
    return f"<{tag}>\n{(ASSET_DIRECTORY / (script or style)).read_text('utf-8')}</{tag}>"
