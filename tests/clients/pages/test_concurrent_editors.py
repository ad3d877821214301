"""In a cluster, the web UI checks every change against a majority, and reports only what it knows."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import count

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.clients.pages.screens import CHANGED, INSTRUMENTS, key_screen
from tests.clients.tab import Tab, open_tab
from tests.faults.calls import call
from tests.faults.conftest import need
from tests.faults.forked_nodes import ForkedCluster, start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

NAMES = count()
UNCHECKED = "could not check for changes on other nodes"
SHORT_WAITS = """
var isCutOff = false, instrumented = fetch;
fetch = (url, options) => instrumented(url.replace('max-wait=3', `max-wait=${isCutOff ? 0.1 : 9}`), options);
"""
RESPONSE_HELD = """async (send) => {
  const response = await send();
  await new Promise((done) => { release = done; });
  return response;
}"""
VERSION_WITH_100 = """[...document.querySelectorAll('.versions tbody tr')]
  .find((row) => row.cells[4].textContent === '100')?.cells[0].textContent"""
WITHOUT_COPIES = """async (send, url) => {
  await send(url.replace(/copies=.*/, ''));
  return Response.json({type: '/problems/outcome-unknown', stored: true}, {status: 503});
}"""


@dataclass
class Editors:
    """A user in ``tab`` at the node ``here``, and a colleague at the node ``there``."""

    tab: Tab
    here: NodeProcess
    there: NodeProcess
    kind: str = "kv"
    name: str = ""

    def url(self, query: str = "") -> str:
        parameters = filter(None, ("field=f" if self.kind == "map" else "", query))
        return f"/v1/{self.kind}/{self.name}?{'&'.join(parameters)}"

    def put(self, text: str, copies: str = "all") -> None:
        url = self.url(f"copies={copies}&max-wait=10")
        until(lambda: call(self.there, "PUT", url, text.encode()).status < 300, "the write has its copies")

    def stored(self) -> bytes:
        return call(self.here, "GET", self.url()).body

    def cut_off(self, *peers: str) -> None:
        """Block the links of ``here``, and shorten the wait for a majority that cannot respond."""
        block = json.dumps({"block": peers or ["n2", "n3"]}).encode()
        assert call(self.here, "POST", "/v1/faults", block).status == 200
        if not peers:
            self.tab.run("isCutOff = true")

    def heal(self) -> None:
        call(self.here, "DELETE", "/v1/faults")
        until(lambda: call(self.here, "GET", "/v1/kv/absent?copies=all").status == 404, "all nodes respond")
        self.tab.run("isCutOff = false")

    def write(self, method: str, target: str) -> None:
        """Send a request without a body to ``there``, until a majority has confirmed it."""
        url = f"{target}{'&' if '?' in target else '?'}copies=majority&max-wait=10"
        until(lambda: call(self.there, method, url).status < 300, "the write has its copies")

    def warnings(self) -> str:
        return str(
            self.tab.run("[...document.querySelectorAll('.notice.bad')].map((e) => e.innerText).join('')")
        )

    def open(self) -> None:
        self.tab.run(f"location.hash = '{key_screen(self.name, self.kind)}'")
        self.tab.until(f"document.querySelector('.pane h1')?.textContent === '{self.name}'")
        if self.kind == "map":
            self.tab.click("f")

    def edit(self, text: str) -> None:
        self.open()
        if self.kind != "mv":
            self.tab.click("Edit")
        self.tab.type("Value to write" if self.kind == "mv" else "Value", text)

    def save(self, label: str) -> None:
        self.tab.run("var editor = document.querySelector('textarea')")
        self.tab.click(label)
        self.tab.until("!editor.isConnected")

    def confirm(self, label: str) -> None:
        within = "[...document.querySelectorAll('.pane .card')].at(-1)"
        self.tab.click(f"{label}…", within)
        self.tab.click(label, within)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Editors]:
    need("chromium")
    with (
        ForkedCluster(3, flags=("--allow-faults",)) as cluster,
        open_tab(tmp_path_factory.mktemp("browser")) as tab,
    ):
        start_and_wait(cluster)
        here, there, _ = cluster.nodes
        assert call(there, "PUT", "/v1/history/kv?prefix=&keep=1h").status == 200
        until(lambda: call(here, "GET", "/v1/history?copies=3").status == 200, "all nodes are members")
        tab.open(f"{here.url}/ui#/keys")
        tab.shows("No key selected")
        yield Editors(tab, here, there)
        cluster.kill()


@pytest.fixture
def key(request: pytest.FixtureRequest, cluster: Editors) -> Iterator[Editors]:
    cluster.kind, cluster.name = getattr(request, "param", "kv"), f"key{next(NAMES)}"
    cluster.tab.run(INSTRUMENTS + SHORT_WAITS)
    cluster.heal()
    if cluster.kind != "set":
        cluster.put("first")
    yield cluster
    cluster.tab.run("agrees = true; navigate('#/keys/all/none')")
    cluster.tab.shows("No key selected")
    assert not [error for error in cluster.tab.errors if "exceptionDetails" in error]


def kinds(*names: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("key", names, indirect=True)


@kinds("kv", "mv", "map")
def test_a_node_that_is_cut_off_says_that_it_could_not_check_and_saves_on_request(key: Editors) -> None:
    key.edit("mine")
    key.cut_off()
    key.tab.click("Save")
    key.tab.shows(UNCHECKED)
    assert key.stored() == b"first"
    key.save("Save anyway")
    assert key.stored() == b"mine"
    key.confirm("Delete")
    key.tab.shows(UNCHECKED)
    assert key.stored() == b"mine"
    key.confirm("Delete")
    key.tab.shows("does not exist")


@kinds("kv", "map")
def test_a_save_that_this_node_has_missed_is_a_conflict(key: Editors) -> None:
    key.edit("mine")
    key.cut_off()
    key.put("theirs", "majority")
    key.heal()
    key.tab.click("Save")
    key.tab.shows(CHANGED)
    assert key.stored() == b"theirs"
    key.save("Overwrite")
    assert key.stored() == b"mine"


def test_changes_to_a_busy_counter_are_not_said_to_be_replaced(key: Editors) -> None:
    def increment_after(click: Callable[[], None]) -> None:
        """Increment between the page's write and its response."""
        key.tab.run(f"release = null; nextWrite = {RESPONSE_HELD}")
        click()
        key.tab.until("!!release")
        key.write("POST", key.url("add=1"))
        key.tab.run("release()")

    key.put("100")
    key.edit("0")
    increment_after(lambda: key.tab.click("Save"))
    key.tab.until("!document.querySelector('textarea') || document.querySelector('.editor .notice')")
    assert key.warnings() == ""
    for label in ("Delete", "Restore"):
        until(lambda: key.stored() == b"1", "the increment has arrived")
        if label == "Restore":
            key.tab.click("History")
            key.tab.click(key.tab.until(VERSION_WITH_100))
        else:
            key.tab.run("var shown = browser.pane.firstChild")
            key.tab.click("Refresh")
            key.tab.until("!shown.isConnected")
        key.tab.run("var shown = browser.pane.firstChild")
        increment_after(partial(key.confirm, label))
        key.tab.until("!shown.isConnected")
        assert key.warnings() == ""
    until(lambda: key.stored() == b"101", "the increment counts on top of the restored value")


def test_a_ttl_that_has_run_out_by_the_response_is_not_said_to_be_replaced(key: Editors) -> None:
    key.edit("first")
    key.cut_off("n3")
    key.tab.type("TTL", "1ms")
    key.tab.run(f"nextWrite = {RESPONSE_HELD}")
    key.tab.click("Save")
    key.tab.until("!!release")
    until(lambda: call(key.here, "GET", key.url()).status == 404, "the key has expired")
    key.tab.run("release()")
    key.tab.shows("This key does not exist.")
    assert key.warnings() == ""


def test_a_ttl_that_another_write_has_cleared_is_reported(key: Editors) -> None:
    key.edit("first")
    key.tab.type("TTL", "1h")
    key.tab.run(f"nextWrite = {RESPONSE_HELD}")
    key.tab.click("Save")
    key.tab.until("!!release")
    key.put("theirs", "majority")
    key.tab.run("release()")
    key.tab.shows("the key has another one by now: None")


def test_delete_all_is_checked_and_removes_exactly_what_it_counted(key: Editors) -> None:
    folder = f"{key.name}/"
    listing = f"/v1/kv?prefix={folder}&keys"

    def ask() -> None:
        key.tab.click("Delete all…")
        key.tab.shows("to delete 3 keys")
        key.tab.type(folder, folder)

    for name in "abc":
        key.write("PUT", f"/v1/kv/{folder}{name}")
    until(lambda: len(json.loads(call(key.here, "GET", listing).body)["keys"]) == 3, "the keys have arrived")
    key.tab.run(f"location.hash = '#/keys/all/{key.name}%2F'")
    key.tab.shows("3 keys")
    ask()
    key.cut_off()
    key.tab.click("Delete all")
    key.tab.shows(UNCHECKED)
    key.heal()
    key.tab.click("Count")  # dismisses the warning
    ask()
    key.write("PUT", f"/v1/kv/{folder}d")
    key.tab.click("Delete all")
    key.tab.shows("Deleted 3 keys. Kept 1 key")
    assert json.loads(call(key.here, "GET", listing).body)["keys"] == [f"{folder}d"]


@kinds("set", "map")
def test_the_delete_of_a_collection_is_checked_and_removes_exactly_what_it_counted(key: Editors) -> None:
    path, noun = f"/v1/{key.kind}/{key.name}", "member" if key.kind == "set" else "field"
    key.write("PUT", f"{path}?{noun}=f")
    until(lambda: call(key.here, "GET", f"{path}?{noun}=f&copies=all").status < 300, "it has arrived")
    key.tab.run(f"location.hash = '{key_screen(key.name, key.kind)}'")
    key.cut_off()
    for label in ("Remove", "Delete"):
        key.confirm(label)
        key.tab.shows(f"{UNCHECKED}, because")
        key.tab.shows(f"{label[:-1]}ing it again skips the check")
    assert call(key.here, "GET", f"{path}?{noun}=f").status < 300
    for counted, outcome in ((1, CHANGED), (2, f"Deleted 2 {noun}s. Kept 1 {noun}")):
        key.tab.click("Delete…")
        key.tab.shows(f"with its {counted} {noun}")
        assert call(key.here, "PUT", f"{path}?{noun}=after-{counted}").status == 201
        key.tab.click("Delete")
        key.tab.shows(outcome)
    assert list(json.loads(call(key.here, "GET", path).body)[f"{noun}s"]) == ["after-2"]


def test_an_increment_is_checked_like_a_save(key: Editors) -> None:
    key.put("1")
    key.open()
    key.cut_off()
    key.tab.click("Increment")
    key.tab.shows(UNCHECKED)
    assert key.stored() == b"1"
    key.tab.click("Increment")
    key.tab.until("document.querySelector('pre').textContent === '2'")


def test_a_save_that_lacks_its_copies_is_not_reported_as_saved(key: Editors) -> None:
    key.edit("mine")
    key.tab.run(f"nextWrite = {WITHOUT_COPIES}")
    key.tab.click("Save")
    key.tab.shows("too few other nodes have confirmed it")
    key.save("Save")
    assert key.stored() == b"mine"


def test_one_unreachable_node_does_not_hinder_a_save(key: Editors) -> None:
    key.edit("mine")
    key.cut_off("n3")
    key.save("Save")
    assert call(key.there, "GET", key.url()).body == b"mine"


def test_a_save_that_changes_nothing_or_only_the_ttl_keeps_the_version(key: Editors) -> None:
    version = call(key.here, "GET", key.url()).headers["etag"]
    for ttl in ("", "1h", ""):
        key.edit("first")
        key.tab.type("TTL", ttl)
        key.save("Save")
        key.tab.shows("expires" if ttl else "None")
        assert call(key.here, "GET", key.url()).headers["etag"] == version
        assert key.tab.run(
            f"keyTarget('{key.name}').read().then(({{values}}) => values[0].expiresMs > 0)"
        ) == bool(ttl)


def test_a_ttl_does_not_replace_a_colleagues_ttl_unasked(key: Editors) -> None:
    key.edit("first")
    key.tab.type("TTL", "1h")
    assert call(key.there, "POST", key.url("ttl=5d&copies=majority&max-wait=10")).status == 204
    key.tab.click("Save")
    key.tab.shows("It is now: 5 days")
    key.save("Overwrite")
    key.tab.shows(" min (expires")


@kinds("set")
def test_adding_a_member_wins_over_a_concurrent_removal(key: Editors) -> None:
    member = key.url("member=ada&max-wait=10&copies=all")
    until(lambda: call(key.there, "PUT", member).status < 300, "all nodes have the member")
    key.open()
    key.cut_off()
    assert call(key.there, "DELETE", key.url("member=ada")).status == 204
    key.tab.type("New member", "ada")
    key.tab.click("Add")
    key.tab.shows(UNCHECKED)
    key.tab.click("Add anyway")
    key.tab.until("!unsavedFields(document).length")
    key.heal()
    assert until(lambda: {call(key.there, "GET", member).status} - {503}, "all nodes respond") == {204}


def test_a_restore_is_checked_like_a_save(key: Editors) -> None:
    key.put("second")
    key.open()
    key.tab.click("History")
    key.tab.shows("History: 2 versions")
    key.cut_off()
    key.confirm("Restore")
    key.tab.shows(UNCHECKED)
    key.tab.click("Refresh")
    key.tab.until(f"!document.body.innerText.includes('{UNCHECKED}') && document.querySelector('.diff')")
    key.put("theirs", "majority")
    key.heal()
    key.confirm("Restore")
    key.tab.shows(CHANGED)
    key.confirm("Restore")
    key.tab.shows("Restored version")
    assert call(key.there, "GET", key.url("copies=majority&max-wait=10")).body == b"first"
