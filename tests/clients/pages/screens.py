"""The addresses of the web UI's screens, and scripts that inspect or instrument them."""

import json
from urllib.parse import quote

from tests.api.server import RunningServer
from tests.clients.tab import Tab

MARKUP = "<img src=x onerror=document.title='ran'>"
FAINT_TEXTS = r"""(() => {
  const channels = (color) => color.match(/[\d.]+/g).map((one) => one / (color.startsWith('rgb') ? 255 : 1));
  const linear = (one) => (one <= 0.04045 ? one / 12.92 : ((one + 0.055) / 1.055) ** 2.4);
  const light = (color) => [0.2126, 0.7152, 0.0722]
    .reduce((sum, weight, index) => sum + weight * linear(channels(color)[index]), 0.05);
  const behind = (one) => {
    const color = getComputedStyle(one).backgroundColor;
    return channels(color)[3] === 0 ? behind(one.parentElement) : color;
  };
  const ratio = (one) => light(getComputedStyle(one).color) / light(behind(one));
  const hasText = (one) => [...one.childNodes].some((child) => child instanceof Text && child.data.trim());
  return [...document.querySelectorAll('body *')].filter((one) => hasText(one) && one.checkVisibility())
    .filter((one) => Math.max(ratio(one), 1 / ratio(one)) < 4.5)
    .map((one) => one.outerHTML);
})()"""
"""The elements whose text has less contrast than WCAG 2 demands at level AA."""
CHANGED = "has changed since you opened"
INSTRUMENTS = """
var questions = 0, question = '', agrees = false, nextWrite = null, release = null;
var realFetch = realFetch ?? fetch, realNow = realNow ?? Date.now;
Date.now = realNow;
confirm = (text) => { questions += 1; question = text; return agrees; };
fetch = (url, options) => {
  if (!nextWrite || options.method === 'GET' || url.endsWith('/batch')) return realFetch(url, options);
  const fault = nextWrite;
  nextWrite = null;
  return fault((to = url) => realFetch(to, options), url);
};
"""
"""Counts and answers the page's questions, and passes the next write to ``nextWrite``."""
UNAPPLIED_503 = "async () => new Response('', {status: 503})"
HELD = "async (send) => { await new Promise((done) => { release = done; }); return send(); }"
BLOCKS_UNLOAD = "!dispatchEvent(new Event('beforeunload', {cancelable: true}))"
CHANGES = "[...document.querySelectorAll('.diff ins, .diff del')].map((one) => one.textContent)"


def page(server: RunningServer, screen: str = "") -> str:
    return f"http://127.0.0.1:{server.port}/ui{screen}"


def key_screen(name: str, kind: str = "kv") -> str:
    return f"#/key/{kind}/{quote(name, safe='')}"


def wait_for_rows(tab: Tab, *names: str) -> None:
    """Wait until the list has exactly these rows."""
    script = "[...document.querySelectorAll('.list a')].map((one) => one.textContent).join('|')"
    tab.until(f"{script} === {json.dumps('|'.join(names))}")


def sign_in(tab: Tab, name: str, secret: str) -> None:
    tab.shows("Sign in to kvgossip")
    tab.type("Account name", name)
    tab.type("Password or token", secret)
    tab.click("Sign in")
