"""The web UI in a browser: every screen, editing, and error handling."""

import json
import shlex
import time
from base64 import b64encode
from collections.abc import Iterator
from urllib.parse import quote

import pytest

from kvgossip.replica.health.lag.meter import LagMeter
from kvgossip.security.auth.password_hash import credential_id
from kvgossip.service import key_browser
from tests.api.admin.reported_states import BEHIND, STALLED, UNKNOWN, set_members
from tests.api.server import RunningServer, memory_node, serving, stopped_wall_clock
from tests.clients.pages.screens import FAINT_TEXTS, MARKUP, key_screen, page, sign_in, wait_for_rows
from tests.clients.tab import Tab
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.other_host import from_another_host
from tests.security.accounts import password, write_accounts

pytestmark = [pytest.mark.slow, pytest.mark.programs]

SCREENS = {
    "cluster": "#/cluster",
    "keys": "#/keys/kv/app%2F",
    "all keys": "#/keys",
    "search": "#/keys/all//i",
    "counter": "#/key/kv/hits",
    "value": "#/key/kv/app%2Fconfig",
    "siblings": "#/key/mv/cart",
    "set": "#/key/set/admins",
    "map": "#/key/map/site",
    "conflicts": "#/conflicts",
    "changes": "#/changes",
    "accounts": "#/accounts",
}
IS_DRAWN = """document.querySelector('h1') && document.querySelector('h1').textContent !== '…'
    && (!document.querySelector('.list') || document.querySelector('.list a'))"""


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        server.put("/v1/kv/app/config", b'{"colour": "blue"}', Content_Type="application/json")
        server.put("/v1/mv/cart", b"milk\neggs", Content_Type="text/plain")
        server.put("/v1/mv/cart", b"milk\ntea", Content_Type="text/plain")
        server.put("/v1/set/admins?member=ada", b"")
        server.put("/v1/map/site?field=theme", b"dark", Content_Type="text/plain")
        server.call("POST", "/v1/kv/hits?add=7")
        yield server


@pytest.mark.parametrize("screen", SCREENS)
@pytest.mark.parametrize(("width", "dark"), [(1280, False), (390, True)])
def test_every_screen_fits_the_viewport_and_logs_no_errors(
    tab: Tab, server: RunningServer, screen: str, width: int, dark: bool
) -> None:
    tab.open(page(server, SCREENS[screen]), width=width, dark=dark)
    tab.until(IS_DRAWN)
    assert tab.run("getComputedStyle(document.activeElement).outlineStyle") == "none"
    assert tab.run(FAINT_TEXTS) == []
    assert tab.run("document.documentElement.scrollWidth") <= width
    assert tab.run("document.querySelectorAll('h1').length") <= 1
    assert tab.errors == []


def test_the_cluster_screen_shows_the_lag_until_the_node_has_caught_up(
    tab: Tab, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    for lag, words in (
        (BEHIND, ("About 14,200 entries (3.9 MB)", "447 entries/s (124 kB/s)", "About 31 s left")),
        (UNKNOWN, ("Time remaining unknown",)),
        (STALLED, ("No progress for 42 s", "is not catching up")),
    ):
        monkeypatch.setattr(LagMeter, "read", lambda *_, lag=lag: lag)
        tab.open(page(server, SCREENS["cluster"]), width=390)
        for text in words:
            tab.shows(text)
        assert tab.run("document.querySelector('.lag progress').hidden") == (lag is UNKNOWN)
        assert tab.run(FAINT_TEXTS) == []
        assert tab.run("document.documentElement.scrollWidth") <= 390
    monkeypatch.undo()
    tab.until("document.querySelector('.lag').hidden")
    assert tab.errors == []


def test_the_cluster_screen_names_the_fault_rules_of_the_node(tab: Tab) -> None:
    with serving(memory_node(allow_faults=True)) as server:
        assert server.call("POST", "/v1/faults", b'{"block": ["127.0.0.1:1"]}').status == 200
        tab.open(page(server, SCREENS["cluster"]))
        tab.shows("This node's fault rules block other nodes")
        server.call("DELETE", "/v1/faults")
        tab.shows("The node is healthy")


def test_every_control_has_an_accessible_name(tab: Tab, server: RunningServer) -> None:
    for screen in SCREENS.values():
        tab.open(page(server, screen))
        tab.until(IS_DRAWN)
        nodes = tab.call("Accessibility.getFullAXTree")["nodes"]
        roles = ("button", "link", "textbox", "searchbox", "combobox", "spinbutton")
        controls = [node for node in nodes if node.get("role", {}).get("value") in roles]
        assert controls
        assert all(node.get("name", {}).get("value") for node in controls)


def test_keys_and_values_that_look_like_markup_are_text(tab: Tab, server: RunningServer) -> None:
    server.put(f"/v1/kv/{quote(MARKUP, safe='')}", f"{MARKUP}<script>1</script>".encode())
    server.put(f"/v1/mv/{quote(MARKUP, safe='')}", MARKUP.encode(), Content_Type="text/html")
    server.put(f"/v1/set/admins?member={quote(MARKUP)}", b"")
    server.put("/v1/kv/markup.json", json.dumps({MARKUP: MARKUP}).encode())
    key_screens = (key_screen(MARKUP), key_screen(MARKUP, "mv"), key_screen("markup.json"))
    for screen in (*key_screens, SCREENS["set"], "#/keys/all//onerror"):
        tab.open(page(server, screen))
        tab.until(IS_DRAWN)
        tab.shows(MARKUP)
        assert tab.run("document.querySelectorAll('main img, main script').length") == 0
        assert tab.run("document.title") != "ran"
        assert tab.errors == []


@pytest.mark.parametrize("address", ["n2:7700", "[::1]:7700", "n2:7700;touch${IFS}x", "it's $(a b):7700"])
def test_the_leave_command_shell_quotes_the_member_address(
    tab: Tab, server: RunningServer, address: str
) -> None:
    """A member chooses its address itself."""
    tab.open(page(server, SCREENS["cluster"]))
    tab.shows("n1")
    member = {
        **json.loads(server.get("/v1/cluster/members").body)["members"][0],
        "is_self": False,
        "api": address,
    }
    script = f"const panel = el('div'); showMember(panel, {json.dumps(member)})"
    command = tab.run(f"(() => {{ {script}; return panel.querySelector('.command code').textContent; }})()")
    words = shlex.shlex(command, posix=True, punctuation_chars=True)
    words.whitespace_split = True
    assert list(words) == ["kvgossip", "leave", "--url", f"http://{address}"]


@pytest.mark.parametrize(
    ("is_stopped", "headline"), [(True, "1 of 2 nodes is stopped"), (False, "The node is healthy")]
)
def test_the_banner_names_a_stopped_member_but_not_one_that_was_removed(
    tab: Tab, server: RunningServer, is_stopped: bool, headline: str
) -> None:
    tab.open(page(server, SCREENS["cluster"]))
    tab.shows("n1")
    (local,) = server.get("/v1/cluster/members").json()["members"]
    gone = local | {"name": "web2", "is_self": False, "state": "left", "is_stopped": is_stopped}
    arguments = f"{json.dumps([local, gone])}, {server.get('/v1/status').body.decode()}"
    script = f"const banner = healthBanner(); banner.show({arguments}); return banner.root.textContent;"
    text = tab.run(f"(() => {{ {script} }})()")
    assert headline in text
    assert ("web2 is stopped" in text) == is_stopped


@pytest.mark.parametrize("address", ["127.0.0.1:7700", "[::1]:7700", "localhost:7700"])
def test_the_loopback_address_of_another_host_is_not_offered_for_use_here(
    tab: Tab, server: RunningServer, address: str
) -> None:
    tab.open(page(server, SCREENS["cluster"]))
    tab.shows("n1")
    (member,) = server.get("/v1/cluster/members").json()["members"]
    member |= {"name": "web2", "is_self": False, "api": address, "peer": "web2:7701"}
    tab.run(f"table = membersTable(); table.show([{json.dumps(member)}]); $('main').append(...table.parts)")
    tab.shows(f"{address} (loopback only)")
    tab.click("web2")
    tab.shows("run this on web2's own host")


def test_a_conflicting_edit_writes_nothing_and_keeps_the_input(tab: Tab, server: RunningServer) -> None:
    server.put("/v1/kv/edited", b"one", Content_Type="text/plain")
    tab.open(page(server, key_screen("edited")))
    tab.click("Edit")
    tab.type("Value", "mine")
    server.put("/v1/kv/edited", b"theirs", Content_Type="text/plain")
    tab.click("Save")
    tab.shows("The value has changed since you opened it")
    tab.shows("theirs")
    assert server.get("/v1/kv/edited").body == b"theirs"
    assert tab.run("document.querySelector('textarea').value") == "mine"
    tab.click("Overwrite")
    tab.until("!document.querySelector('textarea')")
    assert server.get("/v1/kv/edited").body == b"mine"


@pytest.mark.parametrize("body", ["a\r\nb\r\n", "\ufeffa\nb", "ä\U0001f600\n\n"])
def test_an_edit_preserves_line_endings_and_byte_order_marks(
    tab: Tab, server: RunningServer, body: str
) -> None:
    server.put("/v1/kv/text?ttl=3600", body.encode(), Content_Type="text/x-special")
    tab.open(page(server, key_screen("text")))
    tab.click("Edit")
    tab.run("document.querySelector('textarea').value += 'more'")
    tab.click("Save")
    tab.until("!document.querySelector('textarea') && document.body.innerText.includes('more')")
    response = server.get("/v1/kv/text")
    assert response.body == f"{body}more".encode()
    assert response.headers["content-type"] == "text/x-special"
    assert "kv-expires" in response.headers


@pytest.mark.parametrize("body", [b"a\r\nb\nc", b"\xff\x00", b"a\rb"])
def test_a_value_that_a_text_field_would_corrupt_is_not_editable(
    tab: Tab, server: RunningServer, body: bytes
) -> None:
    server.put("/v1/kv/bytes", body)
    tab.open(page(server, key_screen("bytes")))
    tab.click("Edit")
    tab.shows("or replace it with a file")
    assert tab.run("document.querySelector('textarea')") is None


def test_no_request_has_a_name_that_climbs_out_of_its_path(tab: Tab, server: RunningServer) -> None:
    name = quote("../../../billing/refund", safe="")
    for path in (f"kv/{name}", f"mv/{name}", f"set/{name}?member=a", f"map/{name}?field=a"):
        assert server.put(f"/v1/{path}", b"" if "member" in path else b"stored").status == 201
    tab.open(page(server, f"#/key/kv/{name}"))
    tab.until("document.querySelector('pre')?.textContent === 'stored'")
    for screen in ("key/mv", "key/set", "key/map", "history/kv"):
        tab.run("location.hash = '#/keys/kv/'")
        tab.until("!document.body.innerText.includes('another application')")
        tab.run(f"location.hash = '#/{screen}/{name}'")
        tab.shows("another application")
    paths = tab.run("performance.getEntriesByType('resource').map(({ name }) => new URL(name).pathname)")
    assert "/v1/batch" in paths
    assert [path for path in paths if "billing" in path] == []


@pytest.mark.parametrize(
    "name", [".", "..", "../../billing/refund", "a//b/", "a b?c#d%2F", "mit\u202eecho\x07"]
)
def test_every_name_can_be_written_read_and_deleted(tab: Tab, server: RunningServer, name: str) -> None:
    tab.open(page(server, "#/keys/kv/"))
    tab.click("New key")
    tab.type("Name", name)
    tab.click("Continue")
    tab.type("Value", "first")
    tab.click("Save")
    tab.until("document.querySelector('pre')?.textContent === 'first'")
    assert server.get(f"/v1/kv/{quote(name, safe='').replace('.', '%2E')}").body == b"first"
    tab.click("Delete…")
    tab.click("Delete")
    tab.shows("This key does not exist.")
    assert server.get(f"/v1/kv/{quote(name, safe='').replace('.', '%2E')}").status == 404


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_an_edit_keeps_the_moment_at_which_a_value_expires(
    tab: Tab, server: RunningServer, kind: str
) -> None:
    server.put(f"/v1/{kind}/session?ttl=1000", b"ada", Content_Type="text/plain")
    expires_ms = int(server.get(f"/v1/{kind}/session").headers["kv-expires"])
    tab.open(page(server, key_screen("session", kind)))
    if kind == "kv":
        tab.click("Edit")
    tab.type("Value" if kind == "kv" else "Value to write", "bob")
    clicked_s = time.monotonic()
    tab.click("Save")
    tab.until("[...document.querySelectorAll('pre')].some((one) => one.textContent === 'bob')")
    # The page sends the remaining TTL, and the node counts it from its arrival.
    in_transit_ms = 1_000 * (time.monotonic() - clicked_s)
    shift_ms = int(server.get(f"/v1/{kind}/session").headers["kv-expires"]) - expires_ms
    assert 0 <= shift_ms <= 1_000 + in_transit_ms


def test_numbers_are_shown_as_they_were_written(tab: Tab, server: RunningServer) -> None:
    server.put("/v1/kv/numbers", b'{"id":12345678901234567890,"a":[1.0,{}]}', Content_Type="application/json")
    tab.open(page(server, key_screen("numbers")))
    tab.shows('"id": 12345678901234567890')
    tab.shows("1.0")
    tab.click("Raw")
    tab.shows('{"id":12345678901234567890,"a":[1.0,{}]}')
    server.put("/v1/map/numbers?field=id", b"123456789012345678", Content_Type="application/json")
    tab.open(page(server, key_screen("numbers", "map")))
    tab.shows("123456789012345678")


@pytest.mark.parametrize("is_formatted", [False, True])
def test_an_edit_changes_the_layout_of_json_only_on_request(
    tab: Tab, server: RunningServer, is_formatted: bool
) -> None:
    body = b'{"id":12345678901234567890,"id":"a\\":, b"}'
    server.put("/v1/kv/layout", body, Content_Type="application/json")
    tab.open(page(server, key_screen("layout")))
    tab.click("Edit")
    if is_formatted:
        tab.click("Format JSON")
    tab.click("Save")
    tab.until("!document.querySelector('textarea')")
    formatted = b'{\n  "id": 12345678901234567890,\n  "id": "a\\":, b"\n}'
    assert server.get("/v1/kv/layout").body == (formatted if is_formatted else body)


@pytest.mark.parametrize(
    "body", [json.dumps(list(range(100_000))), "[" * 3_000 + "]" * 3_000], ids=["long", "deep"]
)
def test_extreme_json_is_shown_within_bounds(tab: Tab, server: RunningServer, body: str) -> None:
    server.put("/v1/kv/extreme", body.encode(), Content_Type="application/json")
    tab.open(page(server, key_screen("extreme")))
    assert tab.until("document.querySelector('pre')?.textContent.length") < 70_000
    assert tab.errors == []


def test_a_long_list_stays_when_one_of_its_keys_is_chosen(tab: Tab, server: RunningServer) -> None:
    lines = "\n".join(json.dumps({"key": f"long/{number:04}", "value": "x"}) for number in range(700))
    server.call("POST", "/v1/batch", lines.encode())
    tab.open(page(server, "#/keys/kv/long%2F"))
    tab.click("Load more")
    tab.until("document.querySelectorAll('.list a').length === 400")
    tab.run("document.querySelector('.list').scrollTop = 2000")
    tab.click("0350")
    tab.shows("long/0350")
    assert tab.run("document.querySelector('.list').scrollTop") == 2000
    tab.click("Load more")
    tab.until("document.querySelectorAll('.list a').length === 600")


def test_a_late_response_does_not_replace_user_input(tab: Tab, server: RunningServer) -> None:
    server.put("/v1/kv/late", b"1", Content_Type="text/plain")
    tab.open(page(server, key_screen("late")))
    tab.shows("Increment")
    late = "async (...all) => { const got = await fetch_(...all); await released; return got; }"
    tab.run("var release; var released = new Promise((done) => { release = done; });")
    tab.run(f"const fetch_ = fetch; fetch = {late}")
    tab.run("showValue(browser.pane, keyTarget('late'), () => {}); null")
    tab.click("New key")
    tab.type("Name", "typed")
    tab.run("release(); released.then(() => fetch_('/livez')).then(() => null)")
    assert tab.run("document.querySelector('#new-name')?.value") == "typed"


def test_siblings_are_resolved_by_one_value(tab: Tab, server: RunningServer) -> None:
    for body in (b"milk\neggs", b"milk\ntea"):
        server.put("/v1/mv/list", body, Content_Type="text/plain")
    tab.open(page(server, "#/conflicts"))
    tab.click("list")
    tab.shows("This key has 2 siblings")
    tab.shows(f"n1: {server.get('/v1/mv/list').headers['kv-dot'].partition('-')[2]}")
    assert tab.run("[...document.querySelectorAll('mark')].map((one) => one.textContent)") == ["eggs", "tea"]
    tab.click("Use this value")
    tab.type("Value to write", "milk\neggs\ntea")
    tab.click("Resolve")
    tab.shows("New value")
    assert server.get("/v1/mv/list").body == b"milk\neggs\ntea"


def test_counters_sets_and_maps_have_their_own_controls(tab: Tab, server: RunningServer) -> None:
    server.put("/v1/kv/visits", b"41", Content_Type="text/plain")
    tab.open(page(server, key_screen("visits")))
    tab.click("Increment")
    tab.until("document.querySelector('pre')?.textContent === '42'")
    tab.open(page(server, key_screen("people", "set")))
    tab.type("New member", "ada")
    tab.click("Add")
    tab.until("document.querySelector('.elements th')?.textContent === 'ada'")
    assert server.get("/v1/set/people").json()["members"] == ["ada"]
    tab.click("Remove…")
    tab.click("Remove")
    tab.until("!document.querySelector('.elements').innerText.includes('ada')")
    assert server.get("/v1/set/people").json()["members"] == []
    tab.open(page(server, key_screen("page", "map")))
    tab.type("New field", "theme")
    tab.type("Field value", "dark")
    tab.click("Add")
    tab.until("document.querySelector('.elements .value')?.textContent === 'dark'")
    assert server.get("/v1/map/page?field=theme").body == b"dark"


def test_deleting_a_folder_requires_typing_its_name(tab: Tab, server: RunningServer) -> None:
    for name in ("old/1", "old/2", "older"):
        server.put(f"/v1/kv/{name}", b"x")
    tab.open(page(server, "#/keys/kv/old%2F"))
    tab.click("Delete all…")
    tab.shows("to delete 2 keys")
    assert tab.run(
        "[...document.querySelectorAll('button:disabled')].some((b) => b.textContent === 'Delete all')"
    )
    tab.type("Type old/ to confirm", "old/")
    tab.click("Delete all")
    tab.shows("Deleted 2 keys")
    assert server.get("/v1/kv?prefix=old&keys").json()["keys"] == ["older"]


def test_the_changes_screen_updates_live(tab: Tab, server: RunningServer) -> None:
    tab.open(page(server, "#/changes"))
    has_requested = "performance.getEntriesByType('resource').some((one) => one.name.includes('only-new'))"
    tab.until(has_requested)
    server.put("/v1/kv/changed", b"now", Content_Type="text/plain")
    tab.shows("changed")
    assert "app/config" not in tab.text(), "what was there before is no change"


@pytest.mark.parametrize(("kind", "event"), [("kv", "expire"), ("mv", "expire"), ("mv", "put")])
def test_the_changes_screen_dates_an_expiry_when_it_happened(tab: Tab, kind: str, event: str) -> None:
    with serving(memory_node()) as server:
        tab.open(page(server, "#/changes"))
        tab.shows("Watching kv keys")
        tab.run(f"document.querySelector('main select').value = '{kind}'")
        tab.click("Watch")
        if event == "put":  # a sibling that outlives the other
            server.put("/v1/mv/lease", b"stays")
        tab.until(
            "performance.getEntriesByType('resource')"
            f".some((one) => one.name.includes('/{kind}?watch') && one.name.includes('token='))"
        )
        # With the page's clock an hour ahead, the time of receipt differs from that of the expiry too.
        tab.run("{ const now = Date.now; Date.now = () => now() + 3600000; }")
        with stopped_wall_clock():
            server.put(f"/v1/{kind}/lease?ttl=1.5", b"goes")
            (item,) = server.get(f"/v1/{kind}?prefix=lease&values").json()["items"]
            expires_ms = max(value.get("expires_ms", 0) for value in item.get("values", [item]))
            tab.shows("goes")
        cells = "[...document.querySelector('tbody tr').cells].map((cell) => cell.textContent)"
        tab.until(f"{cells}[3] !== undefined && !{cells}[3].includes('goes')")
        assert tab.run(cells)[:3] == [tab.run(f"clockTime({expires_ms})"), event, "lease"]


def test_a_hidden_tab_sends_no_requests(tab: Tab, server: RunningServer) -> None:
    tab.open(page(server))
    tab.shows("The node is healthy")
    count = "performance.getEntriesByType('resource').length"
    hide = "Object.defineProperty(document, 'hidden', {get: () => %s, configurable: true});"
    show = "document.dispatchEvent(new Event('visibilitychange'))"
    before = tab.run(f"{hide % 'true'} {show}; {count}")
    assert tab.run(f"{show}; {count}") == before
    tab.run(f"{hide % 'false'} {show}")
    tab.until(f"{count} > {before}")


# -- the key browser


@pytest.fixture
def shop() -> Iterator[RunningServer]:
    """A node with one key of each type, which a test may change."""
    with serving(memory_node()) as server:
        server.put("/v1/kv/flags/dark-mode", b"on", Content_Type="text/plain")
        server.put("/v1/kv/token?ttl=36000", b"abc", Content_Type="text/plain")
        server.call("POST", "/v1/kv/visits?add=41")
        server.put("/v1/mv/cart", b"milk")
        server.put("/v1/mv/cart", b"tea")
        server.put("/v1/set/admins?member=ada", b"")
        server.put("/v1/map/site?field=theme", b"dark")
        yield server


def press(tab: Tab, key: str) -> None:
    for kind in ("keyDown", "keyUp"):
        tab.call("Input.dispatchKeyEvent", type=kind, key=key)


def test_one_list_has_all_types_with_size_and_ttl(tab: Tab, shop: RunningServer) -> None:
    tab.open(page(shop, "#/keys"))
    tab.shows("1 folder, 5 keys")
    rows = "[...document.querySelectorAll('.list tbody tr')]"
    assert tab.run(f"{rows}.map((row) => [...row.cells].map((cell) => cell.textContent))") == [
        ["admins", "set", "1 member", "\N{EN DASH}"],
        ["cart", "mv", "2 siblings", "\N{EN DASH}"],
        ["flags/", "folder", "", ""],
        ["site", "map", "1 field", "\N{EN DASH}"],
        ["token", "kv", "3 B", "10 h"],
        ["visits", "counter", "2 B", "\N{EN DASH}"],
    ]
    tab.click("Count")
    tab.shows("6 keys in total")
    tab.type("Filter by type", "counter")
    wait_for_rows(tab, "visits")


def test_keys_are_grouped_at_colons_and_slashes(tab: Tab, shop: RunningServer) -> None:
    for name in ("user:1:profile", "user:1:files/a", "user:2:profile"):
        shop.put(f"/v1/kv/{name}", b"x")
    tab.open(page(shop, "#/keys"))
    tab.shows("2 folders, 5 keys")
    tab.open(page(shop, key_screen("user:1:profile")))
    wait_for_rows(tab, "files/", "profile")
    assert tab.run("document.querySelector('.crumbs').textContent") == "All keys/user:1"
    tab.click("user")
    wait_for_rows(tab, "1:", "2:")


def test_a_search_finds_any_part_of_a_name_and_stays_when_a_key_is_chosen(
    tab: Tab, shop: RunningServer
) -> None:
    tab.open(page(shop, "#/keys"))
    tab.type("Search keys", "DARK")
    tab.shows("1 match. Search complete.")
    assert tab.run("location.hash") == "#/keys/all//DARK"
    tab.click("flags/dark-mode")
    tab.until("document.querySelector('pre')?.textContent === 'on'")
    wait_for_rows(tab, "flags/dark-mode")
    tab.open(page(shop, "#/keys/all/flags%2F/tok"))
    tab.click("Search all folders")
    wait_for_rows(tab, "token")


def test_a_search_reports_its_progress_and_can_be_continued(
    tab: Tab, shop: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_browser, "PAGE_ROWS_MAX", 1)  # each request scans one key
    tab.open(page(shop, "#/keys/all//visits"))
    tab.shows("0 matches so far. Scanned 5 keys, up to visits.")
    tab.click("Continue search")
    tab.shows("1 match. Search complete.")


def test_the_keyboard_moves_through_the_list_and_opens_a_key_by_its_name(
    tab: Tab, shop: RunningServer
) -> None:
    tab.open(page(shop, "#/keys"))
    tab.shows("1 folder, 5 keys")
    tab.run("document.querySelector('.list a').focus()")
    press(tab, "ArrowDown")
    assert tab.run("document.activeElement.textContent") == "cart"
    press(tab, "/")
    assert tab.run("document.activeElement.id") == "search"
    tab.type("Search keys", "token")
    press(tab, "Enter")
    tab.until("document.querySelector('pre')?.textContent === 'abc'")


def test_a_narrow_screen_shows_either_the_list_or_the_key(tab: Tab, shop: RunningServer) -> None:
    visible = "['.list', '.pane'].filter((one) => document.querySelector(one).checkVisibility()).join()"
    tab.open(page(shop, "#/keys"), width=390)
    tab.click("token")
    tab.until(f"{visible} === '.pane'")
    tab.click("\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK} Back to the list")
    tab.until(f"{visible} === '.list'")


def test_a_new_counter_is_created_by_its_first_increment(tab: Tab, shop: RunningServer) -> None:
    tab.open(page(shop, "#/keys"))
    tab.click("New key")
    tab.type("Name", "likes")
    tab.type("Type", "counter")
    tab.click("Continue")
    tab.type("Amount", "5")
    tab.click("Increment")
    tab.until("document.querySelector('pre')?.textContent === '5'")
    assert tab.run("document.querySelector('.pane .tag').textContent") == "counter"
    wait_for_rows(tab, "admins", "cart", "flags/", "likes", "site", "token", "visits")


def test_deleting_a_folder_of_all_types_keeps_its_sets_and_says_so(tab: Tab, shop: RunningServer) -> None:
    shop.put("/v1/mv/flags/owner", b"ada")
    shop.put("/v1/set/flags/testers?member=ada", b"")
    tab.open(page(shop, "#/keys/all/flags%2F"))
    tab.click("Delete all…")
    tab.shows("Sets and maps are not deleted.")
    tab.type("Type flags/ to confirm", "flags/")
    tab.click("Delete all")
    tab.shows("Deleted 2 keys.")
    wait_for_rows(tab, "testers")


# -- the cluster


def test_the_charts_show_the_requests_of_clients(tab: Tab, shop: RunningServer) -> None:
    tab.open(page(shop))
    tab.shows("0 reads, 0 writes, 0 errors")
    timer = tab.run("setInterval(() => fetch('/v1/kv/token'), 50)")
    tab.until("parseFloat(document.querySelector('[aria-label=Requests] strong').textContent) > 0")
    tab.run(f"clearInterval({timer})")
    assert tab.run("document.querySelector('[aria-label=Requests] .curve').getBBox().height") > 0


def test_a_rate_is_not_computed_across_a_restart_or_a_pause(tab: Tab, shop: RunningServer) -> None:
    tab.open(page(shop, "#/changes"))
    status = shop.get("/v1/status").json()
    for at_ms, start, reads in ((0, "a", 10), (2_000, "a", 30), (4_000, "b", 0), (60_000, "b", 500)):
        sample = status | {"start_number": start, "requests": {"reads": reads, "writes": 0, "errors": 0}}
        tab.run(f"addSample({json.dumps(sample)}, {at_ms})")
    assert tab.run("samples.map(({ rates }) => rates && rates.reads)") == [None, 10, None, None]


def test_a_down_node_is_reported_as_unreachable_rather_than_missing_a_write(
    tab: Tab, make_cluster: MakeCluster
) -> None:
    cluster = make_cluster(2)
    start_and_wait(cluster)
    first, second = cluster.nodes
    tab.open(f"{first.url}/ui")
    tab.shows("All 2 nodes are healthy")
    tab.run("request('/v1/kv/shared', { method: 'PUT', body: 'x', timeoutMs: 60_000 }).then(() => null)")
    second.kill()
    tab.open(f"{first.url}/ui{key_screen('shared')}")
    tab.shows("1 of 2 nodes; n2 does not answer")


def test_the_last_state_stays_visible_while_the_node_is_unreachable(
    tab: Tab, make_cluster: MakeCluster
) -> None:
    cluster = make_cluster(2)
    start_and_wait(cluster)
    first, second = cluster.nodes
    tab.open(f"{first.url}/ui")
    tab.shows("All 2 nodes are healthy")
    first.kill()
    tab.shows("has not answered since")
    tab.shows("All 2 nodes are healthy")
    assert second.url in tab.run("document.querySelector('#gone a').href")
    first.start()
    tab.until("document.querySelector('#gone').hidden")
    # A node answers before it has rejoined, and would never rejoin if its only peer were killed then.
    tab.until("(async () => (await (await fetch('/v1/status')).json()).has_joined)()")
    second.kill()
    tab.shows("1 of 2 nodes is unhealthy")
    tab.shows("n2 does not answer and is considered down")
    stale = "[...document.querySelectorAll('.nodes tbody tr')].map((row) => !!row.querySelector('.stale'))"
    assert tab.run(stale) == [True, False]
    tab.click("n2")
    tab.click("Forget…")
    tab.click("Forget")
    tab.shows("The node is healthy")


# -- accounts


@pytest.fixture(scope="module")
def server_with_accounts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    directory = tmp_path_factory.mktemp("accounts")
    accounts = write_accounts(
        directory / "accounts", ada=[password("ada"), "write", "operate"], bob=[password("bob"), "read app/"]
    )
    with serving(memory_node(accounts=accounts)) as server:
        yield server


def test_the_ui_reflects_the_permissions_of_the_signed_in_account(
    tab: Tab, server_with_accounts: RunningServer
) -> None:
    tab.open(page(server_with_accounts))
    tab.run("sessionStorage.clear()")
    tab.open(page(server_with_accounts, "#/cluster"))
    sign_in(tab, "bob", "wrong")
    tab.until("document.querySelector('dialog [role=alert]').className === 'bad'")
    sign_in(tab, "bob", "bob")
    tab.shows("Your account lacks the permission “observe”.")
    tab.run(f"location.hash = {json.dumps(key_screen('app/x'))}")
    tab.shows("requires the permission “write app/x”")
    tab.click("Sign out")
    sign_in(tab, "ada", "ada")
    tab.shows("No key selected")
    tab.run(f"location.hash = {json.dumps(key_screen('app/x'))}")
    tab.click("Create it")
    tab.type("Value", "hers")
    tab.click("Save")
    tab.until("document.querySelector('pre')?.textContent === 'hers'")
    assert "Authorization" not in tab.run("location.href")
    tab.run("sessionStorage.clear()")


def test_a_browser_on_another_host_is_told_how_to_get_in(tab: Tab) -> None:
    with serving(memory_node()) as server, from_another_host():
        tab.open(page(server))
        tab.shows("--open-clients (KVGOSSIP_OPEN_CLIENTS=true)")
        assert "another account" not in tab.run("document.querySelector('main').innerText")


def test_accounts_are_listed_only_for_operators_and_warnings_are_shown(
    tab: Tab, server_with_accounts: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_members(monkeypatch, server_with_accounts, "file open")
    tab.open(page(server_with_accounts, "#/accounts"), width=390)
    sign_in(tab, "bob", "bob")
    tab.shows("Your account lacks the permission “operate”.")
    tab.click("Sign out")
    sign_in(tab, "ada", "ada")
    tab.shows("No account is required on n2")
    cells = tab.run(
        "[...document.querySelector('tbody tr:last-child').children].map((cell) => cell.innerText)"
    )
    (hashed,) = server_with_accounts.node.accounts.authenticator.file["bob"].passwords
    assert cells == ["bob", "read app/", f"password {credential_id(hashed)}", "This node's file"]
    assert tab.run(FAINT_TEXTS) == []
    assert tab.run("document.documentElement.scrollWidth") <= 390
    tab.run("location.hash = '#/cluster'")
    tab.shows("The accounts need attention")
    tab.shows("No account is required on n2")
    assert tab.run("document.querySelector('.health').dataset.tone") == "bad"
    tab.run("sessionStorage.clear()")


def test_the_list_has_only_what_the_account_may_read(tab: Tab, server_with_accounts: RunningServer) -> None:
    as_ada = "Basic " + b64encode(b"ada:ada").decode()
    for name in ("app/listed", "private/listed"):
        assert server_with_accounts.put(f"/v1/kv/{name}", b"x", Authorization=as_ada).status == 201
    tab.open(page(server_with_accounts, "#/keys/all//listed"))
    sign_in(tab, "bob", "bob")
    wait_for_rows(tab, "app/listed")
    tab.run("sessionStorage.clear()")


def test_a_sign_in_keeps_what_was_typed(tab: Tab, server_with_accounts: RunningServer) -> None:
    tab.open(page(server_with_accounts, key_screen("app/typed")))
    sign_in(tab, "ada", "ada")
    tab.click("Create it")
    tab.type("Value", "long text")
    tab.run("sessionStorage.setItem('account', 'Bearer old')")
    tab.click("Save")
    sign_in(tab, "ada", "ada")
    tab.until("document.querySelector('pre')?.textContent === 'long text'")
    tab.run("sessionStorage.clear()")
