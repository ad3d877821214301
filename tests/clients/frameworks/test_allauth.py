"""django-allauth's session list and django-axes, which store ``session_key``, through two nodes."""

import json
import shutil
from pathlib import Path

import pytest

from tests.clients.environments import build_environment
from tests.clients.frameworks import allauth_site
from tests.clients.frameworks.allauth_site import PASSWORD
from tests.clients.frameworks.site_browser import Browser, whoami
from tests.clients.workers import workers
from tests.faults.calls import converged, start_and_join
from tests.faults.conftest import MakeCluster
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

REQUIREMENTS = ("django==6.1.4", "django-allauth==65.24.0", "django-axes==9.1.1")


def login(worker: str) -> Browser:
    browser = Browser()
    browser.text(f"{worker}/accounts/login/")
    browser.submit(f"{worker}/accounts/login/", login="ada", password=PASSWORD)
    return browser


def key_of(browser: Browser) -> str:
    key, _, token = browser.cookies["sessionid"].partition(".")
    assert token
    assert len(key) <= 40
    return key


def test_sessions_are_listed_ended_and_logged_across_nodes(make_cluster: MakeCluster, tmp_path: Path) -> None:
    environment = build_environment(tmp_path / "venv", *REQUIREMENTS)
    (packages,) = environment.directory.glob("lib/*/site-packages")
    cluster = start_and_join(make_cluster(2))
    shutil.copy(allauth_site.__file__, tmp_path / "app.py")
    environment.run("app.py", "migrate", cwd=tmp_path, env={"KVGOSSIP_URL": cluster.nodes[0].url})
    variables = [{"PYTHONPATH": str(packages)}] * 2
    with workers(tmp_path, cluster, lambda port: ["app.py", port], path="/", variables=variables) as urls:
        first, second = urls

        def records() -> dict[str, list[object]]:
            return json.loads(Browser().text(f"{first}/records"))

        phone = login(second)
        assert phone.text(first) == "ada"
        laptop = login(first)
        assert [laptop.text(url) for url in (second, first, second)] == ["ada"] * 3
        assert laptop.text(f"{second}/accounts/sessions/").count("Current") == 1
        assert records() == {"keys": [key_of(phone), key_of(laptop)], "logouts": [False, False]}

        form = {"csrfmiddlewaretoken": laptop.cookies["csrftoken"]}
        laptop.post(f"{first}/accounts/sessions/", form, timeout=DEADLINE_S).raise_for_status()
        assert records()["keys"] == [key_of(laptop)]
        until(lambda: converged(cluster.nodes), "the nodes agree")
        assert (whoami(phone, *urls), whoami(laptop, *urls)) == ({"nobody"}, {"ada"})

        laptop.submit(f"{second}/accounts/logout/")
        assert (whoami(laptop, *urls), records()["logouts"]) == ({"nobody"}, [False, True])
