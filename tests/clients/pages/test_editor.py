"""The web UI loses and alters nothing by accident: each situation, for each data type that has an editor."""

import json
from base64 import b64decode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.api.server import RunningServer, memory_node, serving
from tests.clients.pages.screens import (
    BLOCKS_UNLOAD,
    CHANGED,
    HELD,
    INSTRUMENTS,
    UNAPPLIED_503,
    key_screen,
    page,
)
from tests.clients.tab import Tab, open_tab
from tests.faults.conftest import need

pytestmark = [pytest.mark.slow, pytest.mark.programs]

FOLDERS = count()
LOST = "async (send) => { await send(); throw new TypeError(); }"
APPLIED_502 = "async (send) => { await send(); return new Response('', {status: 502}); }"


@dataclass
class Subject:
    """A key or field, which a user edits in ``tab`` and a colleague through the API."""

    tab: Tab
    server: RunningServer
    kind: str
    name: str

    @property
    def url(self) -> str:
        return f"/v1/{self.kind}/{self.name}" + ("?field=f" if self.kind == "map" else "")

    def batch(self, op: str, **fields: Any) -> Any:
        line = {"op": op, "kind": self.kind, "key": self.name, **fields}
        line |= {"field": "f"} if self.kind == "map" else {}
        return self.server.call("POST", "/v1/batch", json.dumps(line).encode()).json()

    def put(self, text: str, **fields: Any) -> None:
        if context := self.batch("get").get("context"):
            fields["context"] = context
        assert self.batch("put", value=text, **fields)["status"] < 300

    def stored(self) -> Any:
        line = self.batch("get")
        (value,) = line.get("siblings", [line])
        return value | {"text": b64decode(value.get("value_base64", value.get("value"))).decode()}

    def open(self) -> None:
        self.tab.run(f"location.hash = '{key_screen(self.name, self.kind)}'")
        self.tab.until(f"document.querySelector('.pane h1')?.textContent === '{self.name}'")
        if self.kind == "map":
            self.tab.click("f")
        self.tab.until("document.querySelector('.pane pre')")

    def edit(self, text: str | None) -> None:
        self.open()
        if self.kind != "mv":
            self.tab.click("Edit")
        if text is not None:
            self.type(text)

    def type(self, text: str) -> None:
        self.tab.type("Value to write" if self.kind == "mv" else "Value", text)

    def typed(self) -> Any:
        return self.tab.run("document.querySelector('textarea')?.value")

    def save(self, label: str = "Save") -> Any:
        self.tab.run("var editor = document.querySelector('textarea')")
        self.tab.click(label)
        self.tab.until("!editor.isConnected")
        return self.stored()


@pytest.fixture(scope="module")
def ui(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Tab, RunningServer]]:
    need("chromium")
    with serving(memory_node()) as server, open_tab(tmp_path_factory.mktemp("browser")) as tab:
        tab.open(page(server, "#/keys"))
        tab.shows("No key selected")
        yield tab, server


@pytest.fixture(params=["kv", "mv", "map"])
def key(request: pytest.FixtureRequest, ui: tuple[Tab, RunningServer]) -> Iterator[Subject]:
    tab, server = ui
    tab.run(INSTRUMENTS)
    tab.errors.clear()
    subject = Subject(tab, server, request.param, f"{next(FOLDERS)}/key")
    subject.put("first")
    yield subject
    tab.run("agrees = true; navigate('#/keys/all/none')")
    tab.shows("No key selected")
    assert not [error for error in tab.errors if "exceptionDetails" in error]


def only(*kinds: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("key", kinds, indirect=True)


# -- what an edit keeps


@pytest.mark.parametrize(
    ("before", "content_type", "after"),
    [
        ("\ufeffx\r\n", "text/x-ini", "\ufeffa\r\nb"),
        ("", "application/octet-stream", "a\nb"),
        ("x", "application/x-www-form-urlencoded", "a\nb"),
        ("x", "text/plain; charset=latin1", "a\nb"),
    ],
)
def test_an_edit_keeps_the_format(key: Subject, before: str, content_type: str, after: str) -> None:
    key.put(before, type=content_type)
    key.edit("a\nb")
    stored = key.save()
    assert (stored["text"], stored["type"]) == (after, content_type)
    assert key.tab.run("questions") == 0


@pytest.mark.parametrize(("text", "charset"), [("a\r\nb\n", "utf-8"), ("a\0", "utf-8"), ("ä", "latin1")])
def test_a_value_that_would_be_corrupted_has_no_text_area(key: Subject, text: str, charset: str) -> None:
    key.put(text, type=f"text/plain; charset={charset}")
    key.edit(None)
    key.tab.shows("or replace it with a file")
    assert key.typed() is None


def test_a_binary_value_takes_a_ttl_and_a_file(key: Subject, tmp_path: Path) -> None:
    def save() -> Any:
        key.tab.run("var editor = $('upload')")
        key.tab.click("Save")
        key.tab.until("!editor.isConnected")
        return key.server.get(key.url)

    key.batch("delete")
    key.server.put(key.url, b"\xff", Content_Type="image/png; a=b")
    key.edit(None)
    key.tab.type("TTL", "1d")
    before = save()
    assert before.body == b"\xff"
    key.edit(None)
    (tmp_path / "logo").write_bytes(b"\xfe\0")
    key.tab.choose_file("#upload", tmp_path / "logo")
    after = save()
    assert (after.body, after.headers["content-type"]) == (b"\xfe\0", "image/png; a=b")
    shift_ms = int(after.headers["kv-expires"]) - int(before.headers["kv-expires"])
    assert abs(shift_ms) <= (0 if key.kind == "kv" else 600_000)


@only("kv")
def test_new_text_outside_ascii_is_readable_at_its_url(key: Subject) -> None:
    key.put("ASCII", type="text/plain")
    key.edit("Grüße")
    assert key.save()["type"] == "text/plain; charset=utf-8"
    key.batch("delete")
    key.tab.click("Refresh")
    key.tab.click("Create it")
    key.type("Grüße")
    key.save()
    key.tab.open(f"http://127.0.0.1:{key.server.port}{key.url}")
    shown = key.tab.text()
    key.tab.open(page(key.server, "#/keys"))
    key.tab.shows("No key selected")
    assert shown == "Grüße"


@pytest.mark.parametrize("skew_ms", [-86_400_000, 86_400_000])
def test_a_wrong_browser_clock_does_not_change_the_ttl(key: Subject, skew_ms: int) -> None:
    key.put("first", ttl=3600)
    expires_ms = key.stored()["expires_ms"]
    key.tab.run(f"Date.now = () => realNow() + {skew_ms}")
    key.edit("mine")
    assert key.save()["expires_ms"] == pytest.approx(expires_ms, abs=600_000)


@only("kv")
@pytest.mark.parametrize(("before", "after"), [(3600, 86_400), (3600, "never"), ("never", 3600)])
def test_an_edit_keeps_a_ttl_that_changed_meanwhile(key: Subject, before: object, after: object) -> None:
    key.batch("touch", ttl=before)
    key.edit("mine")
    expires_ms = key.batch("touch", ttl=after).get("expires_ms", 0)
    assert key.save().get("expires_ms", 0) == pytest.approx(expires_ms, abs=600_000)


@only("map")
def test_a_field_does_not_inherit_the_ttl_of_its_map(key: Subject) -> None:
    key.server.call("POST", f"/v1/map/{key.name}?ttl=1h")
    key.edit("mine")
    assert key.save()["expiries"]["element_ms"] == 0


@only("kv", "map")
def test_a_repeated_enter_on_edit_adds_no_line_break(key: Subject) -> None:
    key.open()
    key.tab.run("[...document.querySelectorAll('button')].find((one) => one.textContent === 'Edit').focus()")
    key.tab.press_key("Enter", repeats=2)
    assert key.typed() == "first"


@only("kv")
def test_a_repeated_enter_on_a_new_name_adds_no_line_break(key: Subject) -> None:
    key.tab.click("New key")
    key.tab.call("Input.insertText", text=f"{key.name}2")
    key.tab.press_key("Enter", repeats=2)
    assert key.typed() == ""


@only("kv")
def test_a_key_named_like_a_dot_segment_takes_a_ttl(key: Subject) -> None:
    key.name = ".."
    key.put("first")
    key.edit("mine")
    key.tab.type("TTL", "1h30m")
    assert "expires_ms" in key.save()


def test_invalid_json_is_saved_only_after_a_question(key: Subject) -> None:
    key.put('{"a": 1}')
    key.edit('{\n  "a": x}')
    key.tab.click("Save")
    key.tab.shows("line 2, column 8")
    assert key.stored()["text"] == '{"a": 1}'
    assert key.save("Save anyway")["text"] == '{\n  "a": x}'


@only("kv")
def test_json_errors_are_located(key: Subject) -> None:
    positions = {"": 0, "[1,]": 3, '{"a":1,}': 7, '"a\n"': 2, "01": 1, "[1}": 2, '{"a" 1}': 5, '"\\x"': 1}
    positions[' {"a": [-1.5e3, {}, [], null, "\\u00e4\\"\U0001f600"], "a": true}\n'] = -1
    assert key.tab.run(f"{json.dumps(list(positions))}.map(jsonErrorIndex)") == list(positions.values())


# -- other writers and failed requests


@pytest.mark.parametrize("moment", ["before", "in flight", "after a failure"])
def test_a_colleagues_write_is_shown_before_it_is_replaced(key: Subject, moment: str) -> None:
    key.edit("mine")
    if moment != "before":
        key.tab.run(f"nextWrite = {HELD if moment == 'in flight' else UNAPPLIED_503}")
        key.tab.click("Save")
        key.tab.until("!!release || document.body.innerText.includes('may have been applied')")
    key.put("theirs")
    key.tab.run("release?.()")
    key.tab.click("Save")
    key.tab.shows(CHANGED)
    key.tab.shows("theirs")
    assert key.stored()["text"] == "theirs"
    assert key.save("Overwrite")["text"] == "mine"


def test_a_rewrite_of_the_shown_value_is_no_conflict(key: Subject) -> None:
    key.edit("mine")
    key.put("first", ttl=3600)
    expires_ms = key.stored()["expires_ms"]
    assert key.save()["expires_ms"] == pytest.approx(expires_ms, abs=600_000)


def test_a_colleagues_undo_of_a_save_is_a_conflict(key: Subject) -> None:
    key.edit("mine")
    key.tab.run(f"nextWrite = {HELD}")
    key.tab.click("Save")
    key.tab.until("!!release")
    key.type("mine and more")
    key.tab.run("release()")
    key.tab.shows("without what you have typed since")
    key.put("first")
    key.tab.click("Save")
    key.tab.shows(CHANGED)


def test_a_new_content_type_is_a_conflict(key: Subject) -> None:
    key.edit("mine")
    key.put("first", type="text/html")
    key.tab.click("Save")
    key.tab.shows(CHANGED)


def test_a_deleted_value_returns_only_on_request(key: Subject) -> None:
    key.edit("mine")
    key.batch("delete")
    key.tab.click("Save")
    key.tab.shows("It has been deleted or has expired.")
    assert key.save("Overwrite")["text"] == "mine"


@pytest.mark.parametrize("fault", [LOST, APPLIED_502], ids=["lost", "502"])
def test_a_write_without_a_response_is_reported_and_is_no_conflict_for_its_retry(
    key: Subject, fault: str
) -> None:
    key.edit("mine")
    key.tab.run(f"nextWrite = {fault}")
    key.tab.click("Save")
    key.tab.shows("may have been applied")
    key.tab.click("Cancel")
    assert "already sent" in key.tab.run("question")
    assert key.save()["text"] == "mine"


@pytest.mark.parametrize("theirs", ["105", "text"])
def test_a_new_ttl_keeps_a_value_that_has_changed(key: Subject, theirs: str) -> None:
    key.put("100")
    key.edit(None)
    key.tab.type("TTL", "1h")
    if theirs == "105" and key.kind != "mv":
        key.batch("add", add=5)
    else:
        key.put(theirs)
    key.tab.click("Save")
    key.tab.shows("Overwriting changes only the TTL")
    stored = key.save("Overwrite")
    assert (stored["text"], "expires_ms" in stored) == (theirs, True)


def test_a_ttl_that_is_set_while_a_text_is_on_its_way_is_kept(key: Subject) -> None:
    key.edit("mine")
    key.tab.run(f"var editor = document.querySelector('textarea'); nextWrite = {HELD}")
    key.tab.click("Save")
    key.tab.until("!!release")
    if key.kind == "kv":
        key.batch("touch", ttl=3600)
    else:
        key.put("first", ttl=3600)
    key.tab.run("release()")
    key.tab.until("!editor.isConnected")
    assert (key.stored()["text"], "expires_ms" in key.stored()) == ("mine", True)


@only("kv")
def test_a_corrected_ttl_does_not_replace_a_colleagues_ttl_unasked(key: Subject) -> None:
    key.edit(None)
    key.tab.type("TTL", "1j")
    key.tab.click("Save")
    key.tab.until("document.querySelector('.editor .notice.bad')")
    key.batch("touch", ttl=5 * 86_400)
    key.tab.type("TTL", "1h")
    key.tab.click("Save")
    key.tab.shows("It is now: 5 days")


@only("kv")
def test_a_discarded_save_is_stopped_or_said_to_be_sent(key: Subject) -> None:
    key.edit("mine")
    key.tab.run("agrees = true; var passOn = fetch")
    key.tab.run(f"fetch = (...all) => {{ fetch = passOn; return ({HELD})(() => fetch(...all)); }}")
    key.tab.click("Save")
    key.tab.until("!!release")
    key.tab.click("Cancel")
    key.tab.run("release(); release = null")
    key.tab.until("runningChangeCount === 0")
    assert (key.tab.run("question"), key.stored()["text"]) == ("Discard your unsaved changes?", "first")
    key.edit("mine")
    key.tab.run(f"nextWrite = {HELD}")
    key.tab.click("Save")
    key.tab.until("!!release")
    key.tab.click("Cancel")
    assert "already sent" in key.tab.run("release(); question")


def test_a_proxy_that_merges_slashes_cannot_redirect_a_write(key: Subject) -> None:
    key.name += "//a"
    key.put("first")
    key.edit("mine")
    key.tab.run("nextWrite = (send, url) => send(url.replace('%2F%2F', '/'))")
    key.tab.click("Save")
    key.tab.shows("proxy")


@pytest.mark.parametrize(
    ("key", "label"),
    [("kv", "Delete"), ("mv", "Delete"), ("map", "Delete"), ("map", "Remove")],
    indirect=["key"],
)
def test_an_unseen_value_is_not_deleted(key: Subject, label: str) -> None:
    key.open()
    key.put("theirs")
    for outcome in ((CHANGED, "theirs"), ("does not exist",)):
        assert key.stored()["text"] == "theirs"
        key.tab.click(f"{label}…")
        key.tab.click(label)
        for text in outcome:
            key.tab.shows(text)


@pytest.mark.parametrize(
    ("key", "label"),
    [("kv", "Delete"), ("mv", "Delete"), ("map", "Delete"), ("map", "Remove")],
    indirect=["key"],
)
def test_a_value_that_keeps_changing_is_deleted_after_one_warning(key: Subject, label: str) -> None:
    key.open()
    for text, outcome in (("second", "any further changes"), ("third", "does not exist")):
        key.tab.click(f"{label}…")
        key.put(text)
        key.tab.click(label)
        key.tab.shows(outcome)
        if text == "second":
            key.tab.until(
                "[...document.querySelectorAll('.pane pre')].some((e) => e.innerText.includes('second'))"
            )
    assert key.batch("get")["status"] == 404


def test_a_value_that_keeps_changing_is_overwritten_after_one_warning(key: Subject) -> None:
    key.edit("mine")
    key.put("second")
    key.tab.click("Save")
    key.tab.shows(CHANGED)
    key.put("third")
    assert key.save("Overwrite")["text"] == "mine"


def test_overwriting_keeps_the_shown_ttl_of_a_value_that_vanished_after_the_warning(key: Subject) -> None:
    key.edit("mine")
    key.put("second", ttl=600)
    key.tab.click("Save")
    key.tab.shows(CHANGED)
    key.batch("delete")
    assert "expires_ms" in key.save("Overwrite")


@only("kv", "mv")
def test_a_key_that_keeps_changing_is_restored_after_one_warning(key: Subject) -> None:
    key.server.put(f"/v1/history/{key.kind}?prefix={key.name}&keep=1d", b"")
    key.put("second")
    key.put("third")
    key.open()
    key.tab.click("History")
    for text, outcome in (("fourth", "any further changes"), ("fifth", "Restored version")):
        key.tab.click("Restore…")
        key.put(text)
        key.tab.click("Restore")
        key.tab.shows(outcome)
    assert key.stored()["text"] == "second"


@pytest.mark.parametrize(("key", "label"), [("kv", "Delete"), ("map", "Remove")], indirect=["key"])
def test_a_double_click_leaves_the_confirmation_open(key: Subject, label: str) -> None:
    key.open()
    key.tab.click_at(key.tab.locate(f"{label}…"))
    key.tab.click_at(key.tab.locate("Cancel"), count=2)
    assert "Cancel" in key.tab.text()
    key.tab.click_at(key.tab.locate(label))
    key.tab.shows("does not exist")


@only("kv", "mv")
def test_an_unseen_value_is_not_reverted(key: Subject) -> None:
    key.server.put(f"/v1/history/{key.kind}?prefix={key.name}&keep=1d", b"")
    key.put("second")
    key.put("third")
    key.open()
    key.tab.click("History")
    key.tab.click("Restore…")
    key.put("theirs")
    key.tab.click("Restore")
    key.tab.shows(CHANGED)
    assert key.stored()["text"] == "theirs"


@only("kv", "mv")
def test_a_refused_restore_is_explained_and_keeps_the_typed_ttl(key: Subject) -> None:
    key.server.put(f"/v1/history/{key.kind}?prefix={key.name}&keep=1d", b"")
    key.put("second", ttl=3600)
    key.put("third")
    key.open()
    key.tab.click("History")
    key.tab.type("New TTL", "2h")
    key.tab.click("Restore…")
    key.put("theirs")
    key.tab.click("Restore")
    key.tab.shows(CHANGED)
    key.tab.shows("theirs")
    assert key.tab.run("[questions, $('ttl').value]") == [0, "2h"]
    assert key.tab.run(BLOCKS_UNLOAD)


@only("kv")
def test_a_new_counter_shows_the_key_that_has_its_name(key: Subject) -> None:
    key.put("8080")
    key.tab.click("New key")
    key.tab.type("Name", key.name)
    key.tab.type("Type", "counter")
    key.tab.click("Continue")
    key.tab.shows("Increment")
    assert "8080" in key.tab.text()
    assert key.tab.run("questions") == 0


@only("kv", "map")
@pytest.mark.parametrize(
    ("fault", "amount", "total"),
    [(LOST, "5", "15"), (LOST, "7", "15"), (UNAPPLIED_503, "7", "17")],
    ids=["same amount", "other amount", "not applied"],
)
def test_a_retried_increment_counts_once(key: Subject, fault: str, amount: str, total: str) -> None:
    key.put("10")
    key.open()
    key.tab.run(f"nextWrite = {fault}")
    key.tab.type("Amount", "5")
    key.tab.click("Increment")
    key.tab.shows("may have been applied")
    key.tab.type("Amount", amount)
    key.tab.click("Increment")
    key.tab.until(f"document.querySelector('pre').textContent === '{total}'")


@only("mv")
def test_a_binary_sibling_is_not_erased_without_a_question(key: Subject) -> None:
    key.server.put(key.url, b"\xff")
    key.edit("mine")
    key.tab.click("Resolve")
    key.tab.shows("also replaces 1 sibling")
    key.tab.click("Use this value")
    assert key.typed() == "mine"
    key.tab.run("agrees = true")
    key.tab.click("Keep only this value")
    key.tab.shows("or replace it with a file")
    assert key.server.get(key.url).body == b"\xff"


@only("map")
def test_add_keeps_an_existing_field_and_all_typed_text(key: Subject) -> None:
    key.edit("mine")
    key.tab.type("New field", "f")
    key.tab.click("Add")
    key.tab.shows("This field already exists")
    key.tab.type("New field", "g")
    key.tab.click("Add")
    key.tab.click("g")
    assert (key.typed(), key.stored()["text"], key.tab.run("questions")) == ("mine", "first", 1)
    key.tab.type("New field", "h")
    key.save()
    assert key.tab.run(BLOCKS_UNLOAD)


@only("map")
def test_add_refuses_pasted_lines_that_it_would_join(key: Subject) -> None:
    paste = """((text) => {
        const clipboardData = new DataTransfer();
        clipboardData.setData("text/plain", text);
        const event = new ClipboardEvent("paste", { clipboardData, cancelable: true });
        return document.querySelector("[aria-label='Field value']").dispatchEvent(event);
    })"""
    key.edit("mine")
    assert key.tab.run(paste + r"('one line\n')")
    assert not key.tab.run(paste + r"('two\nlines')")
    key.tab.shows("would lose its line breaks")


# -- unsaved text


def escape(tab: Tab) -> None:
    tab.run("document.querySelector('textarea').focus()")
    tab.press_key("Escape")


EXITS: dict[str, Callable[[Tab], object]] = {
    "Escape": escape,
    "Back": lambda tab: tab.run("history.back()"),
    "Cancel": lambda tab: tab.click("Cancel"),
    "Refresh": lambda tab: tab.click("Refresh"),
    "New key": lambda tab: tab.click("New key"),
    "the list": lambda tab: tab.click("key"),
    "another screen": lambda tab: tab.click("Cluster"),
}


@pytest.mark.parametrize("way", EXITS)
def test_typed_text_is_discarded_only_after_one_question(key: Subject, way: str) -> None:
    key.edit("mine")
    EXITS[way](key.tab)
    key.tab.until("questions === 1")
    assert (key.typed(), key.tab.run("location.hash")) == ("mine", key_screen(key.name, key.kind))
    assert key.tab.run(BLOCKS_UNLOAD)
    key.tab.run("var editor = document.querySelector('textarea'); agrees = true")
    EXITS[way](key.tab)
    key.tab.until("!editor.isConnected")
    assert key.tab.run("questions") == 2


@only("kv")
def test_a_declined_sign_out_keeps_the_credentials(key: Subject) -> None:
    key.edit("mine")
    key.tab.run("setAccount({name: 'ada', rights: ['write', 'operate']})")
    sign_out = "sessionStorage.account = 'Bearer x'; $('who').querySelector('button').click()"
    take_account = "var kept = sessionStorage.account; sessionStorage.clear()"
    assert key.tab.run(f"{sign_out}; {take_account}; [questions, kept]") == [1, "Bearer x"]
    assert key.save()["text"] == "mine"


def test_text_typed_during_a_save_is_kept(key: Subject) -> None:
    key.edit("mine")
    key.tab.run(f"nextWrite = {HELD}")
    key.tab.click("Save")
    key.tab.until("!!release")
    key.type("mine and more")
    key.tab.run("release()")
    key.tab.shows("without what you have typed since")
    assert key.save()["text"] == "mine and more"


# -- what the page shows


def test_refresh_updates_an_untouched_editor_without_a_question(key: Subject) -> None:
    key.put("a\r\n", ttl=3600)
    key.edit(None)
    assert not key.tab.run(BLOCKS_UNLOAD)
    key.put("theirs")
    key.tab.click("Refresh")
    key.tab.until("document.querySelector('pre')?.textContent === 'theirs'")
    assert key.tab.run("questions") == 0


@only("kv", "mv")
def test_delete_all_updates_the_open_key(key: Subject) -> None:
    key.open()
    folder = key.name.removesuffix("key")
    key.tab.click("Delete all…")
    key.tab.type(folder, folder)
    key.tab.click("Delete all")
    key.tab.shows("does not exist")


@only("map")
def test_the_table_shows_json_as_it_was_written(key: Subject) -> None:
    text = '{"base64":1.10,"n":12345678901234567890.5,"n":"\\u00e4 b"}'
    key.put(text, type="application/json")
    key.open()
    assert key.tab.run("document.querySelector('.elements .value').textContent") == text
