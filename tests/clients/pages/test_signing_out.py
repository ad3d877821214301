"""The web UI over TLS with accounts: a session leaves nothing behind for the next person at the browser."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from io import StringIO
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.runtime.node import Node
from kvgossip.runtime.telemetry.log import Log
from tests.api.server import memory_node, serving
from tests.clients.browser import trust
from tests.clients.pages.screens import key_screen, sign_in
from tests.clients.tab import Tab, open_tab
from tests.faults.conftest import need
from tests.security.accounts import password, write_accounts

pytestmark = [pytest.mark.slow, pytest.mark.programs]

ADA, BOB = ([password(name), "write", "operate"] for name in ("ada", "bob"))
SECRET = "a-confidential-value"


@dataclass
class Session:
    tab: Tab
    origin: str
    directory: Path


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    need("chromium", "certutil")
    directory = tmp_path_factory.mktemp("secured")
    tls = directory / "tls"
    assert main(["certs", str(tls), "n1"]) == 0
    trust(directory, tls / "ca.pem")
    accounts = write_accounts(directory / "accounts", ada=ADA, bob=BOB)
    settings = replace(
        memory_node(accounts=accounts).settings, tls_cert=tls / "n1.pem", tls_key=tls / "n1.key"
    )
    node = Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))
    with serving(node) as server, open_tab(directory) as tab:
        yield Session(tab, f"https://localhost:{server.port}", directory)


@pytest.fixture
def session(secured: Session) -> Iterator[Session]:
    yield secured
    secured.tab.run("sessionStorage.clear(); mayDiscard(fill(document.body))")


def test_after_signing_out_the_back_button_leads_to_the_sign_in_form(session: Session) -> None:
    tab, url = session.tab, f"{session.origin}/ui{key_screen('salary', 'mv')}"
    tab.open(url)
    sign_in(tab, "ada", "ada")
    tab.type("Value to write", SECRET)
    tab.click("Save")
    tab.until(f"isSecureContext && document.querySelector('pre')?.textContent === '{SECRET}'")
    first_entry = tab.call("Page.getNavigationHistory")["entries"][-1]["id"]
    for method, target in (("navigateToHistoryEntry", {"entryId": first_entry}), ("navigate", {"url": url})):
        tab.call("Page.navigate", url=f"{session.origin.replace('localhost', '127.0.0.1')}/livez")
        tab.until("location.pathname === '/livez'")
        tab.call(f"Page.{method}", **target)
        tab.shows(SECRET)  # leaving the page does not end the session
    tab.click("Sign out")
    tab.shows("Sign in to kvgossip")
    assert "salary" not in tab.run("location.href + document.title")
    tab.call("Page.navigateToHistoryEntry", entryId=first_entry)
    tab.until("location.hash.includes('salary')")
    tab.shows("Sign in to kvgossip")
    assert SECRET not in tab.text()
    cached = [path for path in (session.directory / ".cache").rglob("*") if path.is_file()]
    cached += [path for path in (session.directory / "profile").rglob("Cache_Data/*") if path.is_file()]
    assert not [path for path in cached if SECRET.encode() in path.read_bytes()]


def test_a_page_that_a_browser_keeps_anyway_is_empty_and_signed_out(session: Session) -> None:
    tab = session.tab
    tab.open(f"{session.origin}/ui#/keys")
    sign_in(tab, "bob", "bob")
    tab.shows("No key selected")
    fire = "dispatchEvent(new PageTransitionEvent('%s', {persisted: true}))"
    assert tab.run(f"{fire % 'pagehide'}; document.body.innerHTML") == ""
    tab.run(fire % "pageshow")
    tab.shows("Sign in to kvgossip")


@pytest.mark.parametrize(("kind", "label"), [("set", "New member"), ("kv", "Amount")])
def test_a_refused_write_does_not_run_under_the_next_account(session: Session, kind: str, label: str) -> None:
    tab, accounts = session.tab, session.directory / "accounts"
    write_accounts(accounts, ada=ADA, bob=BOB)
    as_ada = (
        "fetch('/v1/account', {credentials: 'omit', headers: {Authorization: `Basic ${btoa('ada:ada')}`}})"
    )
    tab.open(f"{session.origin}/ui{key_screen('staff', 'counter' if kind == 'kv' else kind)}")
    tab.until(f"{as_ada}.then(({{ ok }}) => ok)")
    sign_in(tab, "ada", "ada")
    tab.type(label, "7")
    write_accounts(accounts, bob=BOB)
    tab.until(f"{as_ada}.then(({{ status }}) => status === 401)")
    tab.click("Add" if kind == "set" else "Increment")
    sign_in(tab, "bob", "bob")
    tab.shows("Another account has signed in, so nothing was written.")
    assert tab.run("requestJson('/v1/keys?prefix=staff')")["items"] == []
