"""A Flask application and its browser."""

import flask


class Site:
    """An application whose only view runs the function that the test passes."""

    def __init__(self, interface, static_folder=None, **config):
        self.app = flask.Flask(__name__, static_folder=static_folder, static_url_path="/static")
        self.app.config.update(TESTING=True, **config)
        self.app.session_interface = self.interface = interface
        self.app.add_url_rule("/", "view", self._view)
        self.browser = self.app.test_client()

    def _view(self):
        self.result = flask.request.environ["test.view"](flask.session)
        return ""

    def request(self, view, browser=None):
        return (browser or self.browser).get("/", environ_overrides={"test.view": view})

    def read(self, browser=None):
        self.request(dict, browser)
        return self.result

    def login(self, **items):
        return self.request(lambda session: session.update(user="ada", **items))

    def other_tab(self):
        """A browser with the cookie as it is now."""
        tab = self.app.test_client()
        tab.set_cookie("session", self.browser.get_cookie("session").value)
        return tab

    def overlap(self, slow, fast):
        """Run the request ``fast`` after another one has loaded the session, and before it runs ``slow``."""
        tab = self.other_tab()

        def view(session):
            assert session["user"] == "ada"
            self.request(fast)
            slow(session)

        return tab, self.request(view, tab)

    @property
    def id(self):
        return self.browser.get_cookie("session").value.partition(".")[0]
