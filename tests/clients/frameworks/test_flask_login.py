"""The manual's logout, with Flask-Login."""

import flask
import pytest
from flask_login import LoginManager, UserMixin, current_user, login_user, logout_user

from kvgossip import Client
from kvgossip.flask import Sessions
from kvgossip.lab.local_cluster import LocalCluster
from tests.clients.workers import example
from tests.faults.forked_nodes import start_and_wait

pytestmark = [pytest.mark.slow, pytest.mark.programs]


class User(UserMixin):
    def __init__(self, name: str) -> None:
        self.id = name


@pytest.mark.parametrize("remember", [False, True])
def test_the_manuals_logout_ends_the_login(remember: bool) -> None:
    with LocalCluster(1) as cluster:
        start_and_wait(cluster)
        app = flask.Flask(__name__)
        app.secret_key, app.session_interface = (
            "secret",
            Sessions(Client(cluster.nodes[0].url), prefix="sessions/"),
        )
        LoginManager(app).user_loader(User)
        app.add_url_rule("/login", "login", lambda: str(login_user(User("ada"), remember=remember)))
        app.add_url_rule("/me", "me", lambda: current_user.get_id() or "nobody")
        exec(example("Logouts"), {"app": app, "session": flask.session, "logout_user": logout_user})

        browser, stolen = app.test_client(), app.test_client()
        browser.get("/login")
        assert (browser.get_cookie("remember_token") is not None) == remember
        stolen.set_cookie("session", browser.get_cookie("session").value)
        assert [client.get("/me").text for client in (browser, stolen)] == ["ada"] * 2
        assert browser.post("/logout").status_code == 204
        assert [client.get("/me").text for client in (browser, stolen)] == ["nobody"] * 2
        assert browser.get_cookie("remember_token") is None
