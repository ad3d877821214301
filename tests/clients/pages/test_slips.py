"""The pages for keys, changes, history and sign-in do what the user meant, or say why not."""

import json
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.service.history.parsing import matches_dot
from tests.api.server import RunningServer, memory_node, serving
from tests.clients.pages.screens import (
    BLOCKS_UNLOAD,
    CHANGES,
    HELD,
    INSTRUMENTS,
    UNAPPLIED_503,
    key_screen,
    page,
    sign_in,
    wait_for_rows,
)
from tests.clients.tab import Tab
from tests.security.accounts import basic, password, token, write_accounts
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]

ELEMENTS = "[...document.querySelectorAll('.elements th')].map((cell) => cell.textContent)"
VALUE = "document.querySelector('pre')?.textContent"
PASTE = """((label, text) => {
  const clipboardData = new DataTransfer();
  clipboardData.setData("text/plain", text);
  const event = new ClipboardEvent("paste", { clipboardData, cancelable: true });
  return document.querySelector(`[aria-label='${label}']`).dispatchEvent(event);
})"""
TOKEN = "a-token-for-the-prefix-app-and-nothing-else"


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        assert server.put("/v1/history/kv?prefix=kept/&keep=1h", b"").status == 200
        yield server


def add_members(server: RunningServer, name: str, **change: list[str]) -> None:
    assert server.call("POST", f"/v1/set/{name}", json.dumps(change).encode()).status == 200


def run_shown_command(tab: Tab, directory: Path) -> None:
    _, *arguments = shlex.split(tab.until("document.querySelector('.command code')?.textContent"))
    command = [sys.executable, "-m", "kvgossip", *arguments]
    subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, check=True, timeout=DEADLINE_S)


# -- values


def test_a_new_key_or_field_can_be_stored_as_json(tab: Tab, server: RunningServer) -> None:
    tab.open(page(server, key_screen("typed")))
    tab.click("Create it")
    tab.type("Content type", "application/json")
    tab.click("Save")
    tab.shows("This text is not valid JSON")
    tab.type("Value", '{"a": 1}')
    tab.click("Save")
    tab.shows("Formatted")
    assert server.get("/v1/kv/typed").headers["content-type"] == "application/json"
    tab.open(page(server, key_screen("typed", "map")))
    for field, content_type in (("json", "application/json"), ("text", "")):
        tab.type("New field", field)
        tab.type("Field value", "true")
        tab.type("Content type", content_type)
        tab.click("Add")
        tab.until(f"{ELEMENTS}.includes('{field}')")
    assert server.get("/v1/map/typed").json()["fields"] == {"json": True, "text": "true"}


def test_delete_all_asks_again_if_a_counted_key_has_changed(tab: Tab, server: RunningServer) -> None:
    for path in ("kv/old/1", "kv/old/deep/2", "mv/old/3", "set/old/4?member=a", "kv/older"):
        server.put(f"/v1/{path}", b"")
    tab.open(page(server, "#/keys/all/old%2F"))
    for outcome in ("A key has changed since it was counted", "Deleted 3 keys."):
        tab.click("Delete all…")
        tab.shows("to delete 3 keys")
        assert server.put("/v1/kv/old/1", b"edited").status == 204
        tab.type("old/", "old/")
        tab.click("Delete all")
        tab.shows(outcome)
    assert server.get("/v1/kv?prefix=old&keys").json()["keys"] == ["older"]


def test_fast_clicks_on_a_new_counter_all_count_and_delay_a_reload(tab: Tab, server: RunningServer) -> None:
    tab.open(page(server, "#/keys"))
    tab.click("New key")
    tab.type("Name", "a-new-counter-with-a-name-that-is-long")
    tab.type("Type", "counter")
    tab.click("Continue")
    point = tab.locate("Increment")
    tab.click_at(point)
    tab.until(f"{VALUE} === '1'")
    assert tab.locate("Increment") == point
    tab.run(f"{INSTRUMENTS}; nextWrite = {HELD}")
    for count in range(2, 11):
        tab.click_at(point, count=count)
    assert tab.run(BLOCKS_UNLOAD)
    tab.run("release()")
    tab.until(f"{VALUE} === '10'")
    assert not tab.run(BLOCKS_UNLOAD)


def test_every_click_on_increment_counts_but_a_held_key_counts_once(tab: Tab, server: RunningServer) -> None:
    server.put("/v1/kv/clicks", b"0")
    tab.open(page(server, key_screen("clicks")))
    tab.type("Amount", "10")
    tab.run(f"{INSTRUMENTS}; nextWrite = {HELD}")
    point = tab.locate("Increment")
    for count in (1, 2, 3):
        tab.click_at(point, count=count)
    tab.run("release()")
    for count in (4, 5):
        tab.until(f"{VALUE} === '{10 * (count - 1)}'")
        tab.click_at(point, count=count)
    now_s = time.time()
    tab.press_key("Enter", at_s=now_s)
    tab.press_key("Enter", repeats=3, at_s=now_s)
    tab.locate("Increment")
    assert tab.run(VALUE) == "70"

    tab.run(f"release = null; nextWrite = () => ({HELD})({UNAPPLIED_503})")
    for count in (1, 2, 3):
        tab.click_at(point, count=count)
    tab.run("release()")
    tab.shows("2 later clicks were not sent")


# -- sets and maps


@pytest.mark.parametrize("removed", [[], ["bob"]], ids=["larger", "same size"])
def test_a_filter_hides_no_change_from_the_delete_of_a_set(
    tab: Tab, server: RunningServer, removed: list[str]
) -> None:
    name = f"filtered{len(removed)}"
    add_members(server, name, add=["ann", "bob"])
    tab.open(page(server, key_screen(name, "set")))
    tab.type("Filter members by prefix", "a")
    tab.until(f"{ELEMENTS}.join() === 'ann'")
    add_members(server, name, add=["zoe"], remove=removed)
    for outcomes in (("This set has changed", "zoe"), ("This set is empty",)):
        tab.click("Delete…")
        tab.click("Delete")
        for text in outcomes:
            tab.shows(text)


@pytest.mark.nightly
def test_the_delete_of_a_large_set_leaves_neither_members_nor_a_ttl(tab: Tab, server: RunningServer) -> None:
    for part in range(11):
        add_members(server, "huge", add=[f"{part}-{number}" for number in range(1_000)])
    server.call("POST", "/v1/set/huge?ttl=1h")
    tab.open(page(server, key_screen("huge", "set")))
    tab.click("Delete…")
    tab.shows("with its 11,000 members?")
    tab.click("Delete")
    tab.shows("Deleted 11,000 members.")
    add_members(server, "huge", add=["new"])
    listing = server.get("/v1/set/huge")
    assert (listing.json()["members"], listing.headers.get("kv-expires")) == (["new"], None)


@pytest.mark.parametrize("width", [1280, 390])
def test_a_long_value_leaves_room_for_the_field_names(tab: Tab, server: RunningServer, width: int) -> None:
    server.call("PATCH", "/v1/map/wordy", json.dumps({"homepage": "x" * 200}).encode())
    tab.open(page(server, key_screen("wordy", "map")), width=width)
    assert tab.until("document.querySelector('.elements bdi')?.getClientRects().length") == 1
    assert tab.run("document.documentElement.scrollWidth") <= width


def test_pasted_lines_become_members_after_a_question(tab: Tab, server: RunningServer) -> None:
    server.put("/v1/set/pasted?member=bob&ttl=1h", b"")
    expires = server.get("/v1/set/pasted?member=bob").headers["kv-expires"]
    tab.open(page(server, key_screen("pasted", "set")))
    tab.shows("bob")
    assert tab.run(PASTE + r"('New member', 'ann\n')")
    assert not tab.run(PASTE + r"('New member', 'ann\r\nbob\n\ncid\n')")
    tab.click("Add 3 members")
    tab.until(f"{ELEMENTS}.join() === 'ann,bob,cid'")
    assert server.get("/v1/set/pasted?member=bob").headers["kv-expires"] == expires
    assert "kv-expires" not in server.get("/v1/set/pasted?member=ann").headers


def test_a_large_set_keeps_its_pages_and_notices_a_member_beyond_them(
    tab: Tab, server: RunningServer
) -> None:
    add_members(server, "large", add=[f"m{number:03}" for number in range(450)])
    tab.open(page(server, key_screen("large", "set")))
    tab.click("Load more", "browser.pane")
    tab.until(f"{ELEMENTS}.length === 400")
    tab.type("New member", "m300a")
    tab.click("Add")
    tab.until(f"{ELEMENTS}.length === 400 && {ELEMENTS}.includes('m300a')")
    tab.until("browser.pane.innerText.includes('451 members')")
    add_members(server, "large", add=["zoe"])
    tab.click("Delete…")
    tab.click("Delete")
    tab.shows("This set has changed")


def test_fields_that_are_numbers_are_listed_in_the_order_of_their_pages(
    tab: Tab, server: RunningServer
) -> None:
    fields = [str(number) for number in range(1, 301)]
    server.call("PATCH", "/v1/map/numbered", json.dumps(dict.fromkeys(fields, "x")).encode())
    tab.open(page(server, key_screen("numbered", "map")))
    tab.click("Load more", "browser.pane")
    tab.until(f"{ELEMENTS}.length === 300")
    assert tab.run(ELEMENTS) == sorted(fields)


# -- history


@pytest.mark.parametrize("length", [900, 90_000])
def test_a_diff_shows_the_changes_at_both_ends_of_a_long_line(
    tab: Tab, server: RunningServer, length: int
) -> None:
    for first, last in ((b"old", b"past"), (b"new", b"now")):
        server.put(f"/v1/kv/kept/{length}", first + b"x" * length + last)
    tab.open(page(server, f"#/history/kv/kept%2F{length}"))
    removed, added = tab.until(f"{CHANGES}.length && {CHANGES}")
    assert (removed[:5], removed[-3:], added[:5], added[-4:]) == ("- new", "now", "+ old", "past")
    assert ("which may differ" in added) == (length > 900)


def test_refresh_keeps_the_selected_version(tab: Tab, server: RunningServer) -> None:
    selected = "document.querySelector('.versions [aria-current] .value')?.textContent"
    for text in (b"one", b"two", b"three"):
        server.put("/v1/kv/kept/selected", text)
    tab.open(page(server, "#/history/kv/kept%2Fselected"))
    for count, text in ((4, "two"), (5, "one")):
        tab.until(f"{selected} === '{text}'")
        server.put("/v1/kv/kept/selected", b"%d" % count)
        tab.click("Refresh")
        tab.shows(f"History: {count} versions")
        assert tab.run(selected) == text
        tab.run("document.querySelector('.versions tbody tr:last-child').click()")
    tab.click("Restore…")
    tab.click("Restore")
    tab.shows("Restored version")
    assert server.get("/v1/kv/kept/selected").body == b"one"


def test_a_long_version_name_leaves_the_widest_column_to_the_values(tab: Tab, server: RunningServer) -> None:
    server.put("/v1/kv/kept/wide", b"a value " * 20)
    (version,) = server.get("/v1/history/kv/kept/wide").json()["versions"]
    version["version"] = dot = "0123456789abcdef-1152921504606846977"
    tab.open(page(server, "#/history/kv/kept%2Fwide"))
    row = "document.querySelector('.versions tbody tr')"
    tab.until(row)
    tab.run(f"{row}.replaceWith(versionRow({json.dumps(version)}, null))")
    widths = tab.run(f"[...{row}.cells].map((cell) => cell.offsetWidth)")
    assert max(widths) == widths[4]
    assert matches_dot(tab.run(f"{row}.cells[0].textContent"), dot)


@pytest.mark.parametrize("name", ["unrecorded/key", "unrecorded-key"])
def test_the_command_that_switches_history_on_reaches_this_node(
    tab: Tab, server: RunningServer, tmp_path: Path, name: str
) -> None:
    tab.open(page(server, f"#/history/kv/{name.replace('/', '%2F')}"))
    run_shown_command(tab, tmp_path)
    tab.click("Refresh")
    tab.shows("History is on for")


# -- accounts


ADA = [password("ada"), "write", "operate"]


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[RunningServer]:
    accounts = write_accounts(tmp_path / "accounts", ada=ADA, app=[token(TOKEN), "read app/"])
    with serving(memory_node(accounts=accounts)) as server:
        for name in ("app/color", "private/salary"):
            server.put(f"/v1/kv/{name}", b"stored text", Authorization=basic("ada", "ada"))
        yield server


def test_a_token_for_one_prefix_starts_at_its_keys_and_survives_a_refused_watch(
    tab: Tab, secured: RunningServer
) -> None:
    tab.open(page(secured))
    for text, message in (("", "Enter a token"), ("two words", "not a token"), ("tökén犬", "outside ASCII")):
        sign_in(tab, "", text)
        tab.shows(message)
    sign_in(tab, "", f" {TOKEN} ")
    wait_for_rows(tab, "app/")
    tab.click("Changes")
    refusal = "document.querySelector('.toolbar [role=alert]').textContent"
    tab.type("Key prefix", "private/")
    tab.click("Watch")
    tab.until(f"{refusal}.includes('read private/')")
    tab.type("Key prefix", "app/")
    tab.click("Watch")
    tab.until("performance.getEntriesByType('resource').some(({ name }) => name.includes('app%2F&token'))")
    secured.put("/v1/kv/app/watched", b"x", Authorization=basic("ada", "ada"))
    tab.shows("app/watched")
    assert tab.run(refusal) == ""


def test_another_account_sees_nothing_of_what_it_may_not_read(tab: Tab, secured: RunningServer) -> None:
    secured.put("/v1/kv/private/bonus", b"x", Authorization=basic("ada", "ada"))
    tab.open(page(secured, key_screen("private/salary")))
    sign_in(tab, "ada", "ada")
    wait_for_rows(tab, "bonus", "salary")
    tab.click("Edit")
    tab.type("Value", "stored text and more")
    tab.run("sessionStorage.setItem('account', 'Bearer revoked')")
    tab.click("Save")
    sign_in(tab, "", TOKEN)
    tab.until("browser.pane.innerText.includes('lacks the permission')")
    assert "bonus" not in tab.text()
    assert tab.run("document.querySelector('textarea, pre')") is None


def test_refresh_applies_a_new_permission(tab: Tab, secured: RunningServer, tmp_path: Path) -> None:
    tab.open(page(secured, key_screen("app/color")))
    sign_in(tab, "", TOKEN)
    tab.shows("Read-only")
    write_accounts(tmp_path / "accounts", ada=ADA, app=[token(TOKEN), "write app/"])
    tab.until("requestJson('/v1/account').then(({ rights }) => rights.includes('write app/'))")
    tab.click("Refresh")
    for label in ("Delete all…", "Edit"):
        tab.locate(label)
