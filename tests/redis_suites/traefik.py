"""The keys that configure Traefik's routes, and a web server to route to."""

from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

SERVICE_URL = "traefik/http/services/shop/loadbalancer/servers/0/url"


@contextmanager
def backend(name: str) -> Iterator[str]:
    """Run a web server that responds with its name, and yield its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(name.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def route(name: str) -> dict[str, str]:
    router = f"traefik/http/routers/{name}"
    return {f"{router}/rule": f"Path(`/{name}`)", f"{router}/service": "shop"}
