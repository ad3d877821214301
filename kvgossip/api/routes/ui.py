"""Routes of the web UI. The pages contain no data, so they are public."""

from kvgossip.api.routes.adapters import Handler, admin_endpoint
from kvgossip.api.routes.route import PUBLIC, ResponseSpec, Route, get_and_head
from kvgossip.api.ui import handlers

_HEADERS = ("ETag", "Referrer-Policy")


def _page_routes(path: str, handler: Handler, summary: str) -> tuple[Route, ...]:
    ok = ResponseSpec(200, "The HTML page", _HEADERS, "text/html", "")
    not_modified = ResponseSpec(304, "The cached page is still current", _HEADERS)
    return get_and_head(path, admin_endpoint(handler), PUBLIC, summary, ok, not_modified)


UI_ROUTES: tuple[Route, ...] = (
    *get_and_head(
        "/",
        admin_endpoint(handlers.home),
        PUBLIC,
        "Redirect to the web UI",
        ResponseSpec(303, "A redirect to /ui", ("Location",), "text/plain", ""),
    ),
    *_page_routes("/ui", handlers.dashboard, "Serve the web UI"),
    *_page_routes(
        "/ui/lab", handlers.lab, "Serve the lab, which visualizes replication (requires --allow-faults)"
    ),
)
