"""The history of a key in a browser: its versions, the diff, and the restore button."""

import json
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

from kvgossip.service.history.parsing import parse_time_ms
from tests.api.server import RunningServer, memory_node, serving
from tests.clients.pages.screens import CHANGES, FAINT_TEXTS, MARKUP, key_screen, page, sign_in
from tests.clients.tab import Tab
from tests.security.accounts import password, write_accounts
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

ROWS = "[...document.querySelectorAll('.versions tbody tr')]"
CELLS = f"{ROWS}.map((row) => [...row.cells].slice(2).map((cell) => cell.textContent))"
VIEW = "View of the version"


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        for kind in ("kv", "mv"):
            assert server.put(f"/v1/history/{kind}?prefix=app/&keep=1h", b"").status == 200
        yield server


def open_history(tab: Tab, server: RunningServer, name: str, *bodies: bytes, width: int = 1280) -> None:
    for body in bodies:
        server.put(f"/v1/kv/{quote(name, safe='')}", body, Content_Type="text/plain")
    tab.open(page(server, f"#/history/kv/{quote(name, safe='')}"), width=width, dark=width < 1280)


def shows_changes(tab: Tab, *lines: str) -> None:
    tab.until(f"JSON.stringify({CHANGES}) === JSON.stringify({json.dumps(lines)})")


def restore(tab: Tab) -> None:
    tab.click("Restore…")
    tab.click("Restore")


@pytest.mark.parametrize("width", [1280, 390])
def test_a_version_is_compared_as_text_and_restored_after_a_confirmation(
    tab: Tab, server: RunningServer, width: int
) -> None:
    name, old = f"app/{width} {MARKUP}?#", f"a\n{MARKUP}\nc\n".encode()
    open_history(tab, server, name, b"a\n", old, b"a\nb\nc\n", width=width)
    shows_changes(tab, "- b", f"+ {MARKUP}")
    assert [row[1::2] for row in tab.run(CELLS)] == [["n1", "current"], *[["n1", "replaced"]] * 2]
    tab.type(VIEW, "Changes by this write")
    shows_changes(tab, f"+ {MARKUP}", "+ c")
    assert tab.run("document.querySelector('main img')") is None
    assert tab.run(FAINT_TEXTS) == []
    assert tab.run("document.documentElement.scrollWidth") <= width
    tab.click("Restore…")
    tab.shows("Replace the current value with this version?")
    assert server.get(f"/v1/kv/{quote(name, safe='')}").body != old
    tab.click("Restore")
    tab.shows("History: 4 versions")
    assert server.get(f"/v1/kv/{quote(name, safe='')}").body == old
    assert tab.errors == []


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_a_deleted_key_is_found_and_brought_back(tab: Tab, server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/app/gone/{kind}"
    server.put(f"/v1/{kind}/app/kept-{kind}", b"kept")
    server.put(target, b"precious", Content_Type="text/x-special")
    tab.open(page(server, key_screen(f"app/gone/{kind}", kind)))
    tab.click("Delete…")
    tab.click("Delete")
    tab.shows("does not exist")
    tab.click("History")
    tab.shows("History: 2 versions")
    tab.open(page(server, f"#/keys/all//gone%2F{kind}"))
    tab.click("Look for deleted keys")
    tab.shows("1 match. Search complete.")
    tab.type("Search keys", kind)
    tab.until(f"location.hash === '#/keys/deleted//{kind}'")
    tab.shows("1 match. Search complete.")
    tab.click(f"app/gone/{kind}")
    shows_changes(tab, "+ precious")
    restore(tab)
    tab.shows("Restored version")
    tab.shows("0 matches")
    response = server.get(target)
    assert (response.body, response.headers["content-type"]) == (b"precious", "text/x-special")


def test_an_expired_version_needs_a_ttl_and_the_errors_of_the_node_are_shown(
    tab: Tab, server: RunningServer
) -> None:
    server.put("/v1/kv/app/lease?ttl=1", b"held")
    until(lambda: server.get("/v1/kv/app/lease").status == 404, "the value has expired")
    open_history(tab, server, "app/lease")
    tab.shows("An expired version needs one")
    restore(tab)
    tab.until("document.querySelector('.version .row [role=alert]').textContent.includes('TTL')")
    tab.type("New TTL", "1h")
    tab.click("Restore")
    tab.shows("Restored version")
    assert "kv-expires" in server.get("/v1/kv/app/lease").headers


@pytest.mark.parametrize(
    ("zone", "offset"), [("Pacific/Honolulu", "-10:00"), ("Asia/Kolkata", "+05:30"), ("UTC", "Z")]
)
def test_a_row_has_its_version_and_a_time_that_revert_reads_correctly(
    tab: Tab, server: RunningServer, zone: str, offset: str
) -> None:
    tab.call("Emulation.setTimezoneOverride", timezoneId=zone)
    open_history(tab, server, f"app/{zone}", b"x")
    (version,) = server.get(f"/v1/history/kv/app/{zone}").json()["versions"]
    name, time, *_ = tab.until(f"[...{ROWS}[0].cells].map((cell) => cell.textContent)")
    tab.shows(f"Version {name}")
    assert time.endswith(offset)
    assert parse_time_ms(time, 0) == version["time_ms"] // 1_000 * 1_000


def test_binary_and_purged_values_are_described(tab: Tab, server: RunningServer) -> None:
    open_history(tab, server, "app/secret", b"\xff\x00", b"\xff" * 5_000)
    tab.shows("from 5.0 kB of binary data to 2 B of binary data")
    server.call("DELETE", "/v1/history/kv/app/secret")
    open_history(tab, server, "app/secret")
    tab.shows("Its value was purged")
    assert "Restore" not in tab.text()


def test_a_key_without_history_says_how_to_switch_it_on(tab: Tab, server: RunningServer) -> None:
    open_history(tab, server, "other/key", b"x")
    tab.shows("History is off for this key. To switch it on, run:")
    tab.shows(f"kvgossip history --keep 30d --prefix other/ --url http://127.0.0.1:{server.port}")
    assert "Restore" not in tab.text()


def test_the_diff_of_large_values_is_bounded_and_says_when_it_falls_back(
    tab: Tab, server: RunningServer
) -> None:
    lines = [b"%07d\n" % number for number in range(1 << 17)]
    edited = [b"first\n", *lines[1:-1], b"last\n"]
    open_history(tab, server, "app/large", b"".join(lines), b"".join(edited))
    shows_changes(tab, "- first", "+ 0000000", "- last", "+ 0131071")
    open_history(tab, server, "app/large", b"".join(reversed(lines)))
    tab.shows("differ too much for a line-by-line comparison")
    assert len(tab.run(CHANGES)) == 400
    open_history(
        tab, server, "app/line", *(b"x" * 500_000 + word + b"x" * 500_000 for word in (b"old", b"new"))
    )
    removed, added = tab.until(f"{CHANGES}.length && {CHANGES}")
    assert ("new" in removed, "old" in added, len(added) < 500) == (True, True, True)


def test_json_is_compared_in_formatted_form_unless_it_is_large(tab: Tab, server: RunningServer) -> None:
    open_history(tab, server, "app/json", b'{"a":1,"b":2}', b'{"a":1,"b":3}')
    shows_changes(tab, '-   "b": 3', '+   "b": 2')
    open_history(tab, server, "app/json", *(json.dumps([first] + [0] * 50_000).encode() for first in (1, 2)))
    assert [line[:8] for line in tab.until(f"{CHANGES}.length && {CHANGES}")] == ["- [2, 0,", "+ [1, 0,"]


def test_the_diff_is_a_shortest_edit_for_all_short_texts(tab: Tab, server: RunningServer) -> None:
    script = """(() => {
      const texts = Array.from({length: 127}, (_, at) => [...(at + 1).toString(2).slice(1)]);
      const longest = (a, b) => a.reduce((above, line) => {
        const row = [0];
        b.forEach((other, at) => row.push(line === other ? above[at] + 1 : Math.max(row[at], above[at + 1])));
        return row;
      }, Array(b.length + 1).fill(0)).at(-1);
      return texts.flatMap((a) => texts.filter((b) => {
        const {runs} = diffLines(a, b);
        const of = (signs) => runs.flatMap((run) => (signs.includes(run.sign) ? run.lines : [])).join('');
        return of(' -') !== a.join('') || of(' +') !== b.join('') || of(' ').length !== longest(a, b);
      }).map((b) => [a, b]));
    })()"""
    tab.open(page(server))
    assert tab.run(script) == []


def test_an_account_that_may_only_read_sees_the_authors_and_cannot_restore(tab: Tab, tmp_path: Path) -> None:
    accounts = write_accounts(
        tmp_path / "accounts", ada=[password("ada"), "write", "operate"], bob=[password("bob"), "read app/"]
    )
    as_ada = "Basic " + b64encode(b"ada:ada").decode()
    with serving(memory_node(accounts=accounts)) as server:
        server.put("/v1/history/kv?prefix=app/&keep=1h", b"", Authorization=as_ada)
        for body in (b"one", b"two"):
            server.put("/v1/kv/app/x", body, Authorization=as_ada)
        open_history(tab, server, "app/x")
        sign_in(tab, "bob", "bob")
        shows_changes(tab, "- two", "+ one")
        assert [row[0] for row in tab.run(CELLS)] == ["ada", "ada"]
        assert "“write app/x”" in tab.run("document.querySelector('.version button:disabled').title")
