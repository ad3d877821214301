"""Runs the web applications from docs/guides/python.md verbatim, while one of three nodes is killed."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import requests

from tests.clients.workers import CLICKS, click, example, workers
from tests.docs.markdown import ROOT
from tests.faults.calls import call
from tests.faults.conftest import MakeCluster
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

DJANGO = """
import sys
from django.conf import settings
from django.core.cache import cache
from django.http import HttpResponse
from django.urls import path

settings.configure(
    DEBUG=True, SECRET_KEY="x" * 50, ROOT_URLCONF="app", ALLOWED_HOSTS=["*"],
    MIDDLEWARE=["kvgossip.django.middleware.SessionMiddleware"],
    SESSION_ENGINE="kvgossip.django.sessions",
    KVGOSSIP_SESSION_PREFIX="django-sessions/",
    CACHES={"default": {"BACKEND": "kvgossip.django.cache.Cache", "LOCATION": "cache/"}},
)

def home(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    cache.set("last", request.session["visits"])
    return HttpResponse(str(request.session["visits"]))

urlpatterns = [path("", home)]

if __name__ == "__main__":
    from django.core.management import execute_from_command_line
    sys.modules["app"] = sys.modules["__main__"]
    execute_from_command_line(["app", "runserver", "--noreload", sys.argv[1]])
"""


def test_flask_counts_every_click_and_follows_a_flag(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(3)
    cluster.start()
    (tmp_path / "app.py").write_text(example("Flask"))
    with workers(tmp_path, cluster, lambda port: ["-m", "flask", "run", "--port", port], path="/") as urls:
        assert click(urls, cluster) == [f"old {number}" for number in range(1, CLICKS + 1)]
        assert requests.post(f"{urls[0]}/flags/new-ui/true", timeout=DEADLINE_S).status_code == 204
        for url in urls:
            until(
                lambda url=url: requests.get(url, timeout=DEADLINE_S).text == "new 1", "the flag is followed"
            )


def test_django_counts_every_click(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(3)
    cluster.start()
    (tmp_path / "app.py").write_text(DJANGO)
    with workers(tmp_path, cluster, lambda port: ["app.py", port], path="/") as urls:
        assert click(urls, cluster) == [str(number) for number in range(1, CLICKS + 1)]


def test_fastapi_stores_a_cart_once_and_obeys_a_flag(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(3)
    cluster.start()
    (tmp_path / "app.py").write_text(example("FastAPI"))
    with workers(
        tmp_path, cluster, lambda port: ["-m", "uvicorn", "app:app", "--port", port], path="/docs"
    ) as urls:

        def put(url: str, user: str) -> int:
            return requests.put(f"{url}/carts/{user}", json={"milk": 1}, timeout=DEADLINE_S).status_code

        assert [put(urls[0], "ada"), put(urls[0], "ada")] == [200, 409]
        cluster.nodes[0].process.kill()
        cluster.nodes[0].process.wait()  # a write sent to a dying node has an unknown outcome
        assert [put(url, f"bob-{number}") for number, url in enumerate(urls)] == [200, 200]
        survivor = cluster.nodes[2]
        until(
            lambda: json.loads(call(survivor, "GET", "/v1/kv/carts/ada").body) == {"milk": 1},
            "it is everywhere",
        )
        call(survivor, "PUT", "/v1/kv/flags/carts", b"false")
        for url in urls:
            until(lambda url=url: put(url, "eve") == 503, "the flag is followed")


def test_the_fastapi_example_passes_mypy(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(example("FastAPI"))
    result = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "app.py"],
        cwd=tmp_path,
        env={**os.environ, "MYPYPATH": str(ROOT), "PYTHONPATH": ""},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
