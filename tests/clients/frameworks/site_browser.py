"""A browser that logs in to the Django sites of these tests."""

import requests

from tests.clients.frameworks.django_site import PASSWORD
from tests.waiting import DEADLINE_S


class Browser(requests.Session):
    def text(self, url: str) -> str:
        response = self.get(url, timeout=DEADLINE_S)
        assert response.status_code == 200, response.text[:2_000]
        return response.text

    def submit(self, url: str, **fields: str) -> None:
        fields["csrfmiddlewaretoken"] = self.cookies["csrftoken"]
        response = self.post(url, fields, allow_redirects=False, timeout=DEADLINE_S)
        assert (response.status_code, response.headers.get("Location")) == (302, "/"), response.text[:2_000]

    def login(self, worker: str, password: str = PASSWORD) -> None:
        self.text(f"{worker}/login")
        self.submit(f"{worker}/login", username="ada", password=password)

    def change_password(self, worker: str, old: str, new: str) -> None:
        self.submit(f"{worker}/password", old_password=old, new_password1=new, new_password2=new)

    def clone(self) -> Browser:
        """Return another browser with a copy of the cookies."""
        clone = Browser()
        clone.cookies.update(self.cookies)
        return clone


def whoami(browser: Browser, *urls: str) -> set[str]:
    """Ask with copies of the cookies, since a worker that finds no session deletes the cookie."""
    return {browser.clone().text(url) for url in urls}
