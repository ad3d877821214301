"""Buttons that write act once per gesture, with real mouse and key events."""

import time
from pathlib import Path

import pytest

from tests.api.server import RunningServer, memory_node, serving
from tests.clients.lab import CONTROLS, TOUR, faults, open_lab, wait_until_idle
from tests.clients.pages.screens import page, sign_in
from tests.clients.tab import Tab
from tests.node_fixtures import server_per_module
from tests.security.accounts import password, write_accounts

pytestmark = [pytest.mark.slow, pytest.mark.programs]

BUTTONS = """
var calls = [], response = null;
var record = (name) => { calls.push(name); return response; };
var box = document.body.appendChild(el('div'));
Object.assign(box.style, {position: 'fixed', inset: 0, zIndex: 100});
var field = el('input');
var button = (name, wrap, next) => el('button', {onclick: wrap(({target}) => {
  if (next) { target.replaceWith(next); next.focus(); }
  return record(name);
})}, name);
var plain = (action) => action;
var show = (...controls) => fill(box, controls).querySelector('input, button').focus();
"""
LAYOUTS = {
    "the button stays": "button('A', writeAction)",
    "a write replaces a write": "button('A', writeAction, button('B', writeAction))",
    "navigation replaces a write": "button('A', writeAction, button('B', plain))",
    "a write replaces navigation": "button('A', plain, button('B', writeAction))",
}
FORM = "el('form', {onsubmit: writeAction(() => record(field.value))}, field, el('button', {}, 'Add'))"


server = server_per_module


def show(tab: Tab, server: RunningServer, controls: str) -> None:
    tab.open(page(server))
    tab.shows("this node")
    tab.run(f"{BUTTONS}; show({controls})")


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_double_click_acts_once_and_a_later_click_acts_again(
    tab: Tab, server: RunningServer, layout: str
) -> None:
    show(tab, server, LAYOUTS[layout])
    point = tab.locate("A")
    for count in (1, 2, 3):
        tab.click_at(point, count=count)
    assert tab.run("calls") == ["A"]
    tab.click_at(point)
    assert tab.run("calls.length") == 2


@pytest.mark.parametrize("key", ["Enter", " "])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_held_or_repeated_key_acts_once_and_a_later_press_acts_again(
    tab: Tab, server: RunningServer, layout: str, key: str
) -> None:
    show(tab, server, LAYOUTS[layout])
    now_s = time.time()
    tab.press_key(key, repeats=2, at_s=now_s)
    tab.press_key(key, at_s=now_s + 0.3)
    assert tab.run("calls") == ["A"]
    tab.press_key(key, at_s=now_s + 1)
    assert tab.run("calls.length") == 2


def test_buttons_that_do_not_write_take_every_click(tab: Tab, server: RunningServer) -> None:
    show(tab, server, "button('A', writeAction), button('B', plain)")
    tab.click_at(tab.locate("A"))
    for count in (1, 2):
        tab.click_at(tab.locate("B"), count=count)
    assert tab.run("calls") == ["A", "B", "B"]


@pytest.mark.parametrize("response", ["null", "new Promise(() => {})"], ids=["fast", "slow"])
def test_each_typed_entry_is_submitted_once(tab: Tab, server: RunningServer, response: str) -> None:
    show(tab, server, FORM)
    tab.run(f"void (response = {response})")
    now_s = time.time()
    for text in "ab":
        tab.call("Input.insertText", text=text)
        for _ in range(2):
            tab.press_key("Enter", at_s=now_s)
    assert tab.run("calls") == ["a", "ab"]


def test_only_the_button_of_a_slow_write_is_busy_until_it_fails(tab: Tab, server: RunningServer) -> None:
    show(tab, server, "button('A', writeAction), button('B', writeAction)")
    tab.run("void (response = new Promise((_, reject) => { window.failWrite = reject; }))")
    first, second = tab.locate("A"), tab.locate("B")
    for point in (first, first, second):
        tab.click_at(point)
    assert tab.run("[calls, box.firstChild.ariaBusy]") == [["A", "B"], "true"]
    tab.run("failWrite()")
    tab.click("A")
    assert tab.run("calls") == ["A", "B", "A"]


def test_escape_does_not_strand_the_requests_that_wait_for_sign_in(tab: Tab, tmp_path: Path) -> None:
    accounts = write_accounts(tmp_path / "accounts", ada=[password("ada"), "operate"])
    with serving(memory_node(accounts=accounts)) as server:
        tab.open(page(server))
        tab.shows("Sign in to kvgossip")
        for _ in range(3):
            tab.press_key("Escape")
            tab.until("document.querySelector('dialog[open]')")
        sign_in(tab, "ada", "ada")
        tab.until("document.querySelector('.nodes tbody tr') && !document.querySelector('dialog')")


def double_click_in_lab(tab: Tab, label: str, within: str) -> None:
    """Let the first click's action finish before the second click, which is the worst case."""
    point = tab.locate(label, within)
    for count in (1, 2):
        tab.click_at(point, count=count)
        wait_until_idle(tab)


def test_the_lab_acts_once_per_double_click_and_queues_other_buttons(tab: Tab) -> None:
    with open_lab(tab, 2) as nodes:
        double_click_in_lab(tab, "Partition the network", CONTROLS)
        assert faults(nodes[0])["drop_to"]
        tab.run("goToStep(4)")
        double_click_in_lab(tab, "Heal the partition", TOUR)
        assert tab.run("[tourStep, isPartitioned]") == [4, False]

        tab.run("$('partition').click(); $('conflict').click()")
        wait_until_idle(tab)
        assert tab.run("nodes.map((node) => node.kv)") == ["cat", "dog"]
        double_click_in_lab(tab, "Heal the partition", CONTROLS)
        double_click_in_lab(tab, "Side 1 ⇄", "document")
        assert tab.run("nodes.map((node) => node.side)") == [1, 1]
        assert tab.errors == []
        tab.run("signOut()")  # it must work without the scripts of the editor
