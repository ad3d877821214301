"""Drives a Chromium tab: runs scripts in a page, and records the page's errors.

Source: Chromium, "Chrome DevTools Protocol". With ``--remote-debugging-pipe``, the browser reads
NUL-terminated JSON messages from file descriptor 3, and writes them to 4.
"""

import json
import os
import subprocess
import time
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.clients.browser import FLAGS
from tests.waiting import DEADLINE_S, until

POLL_S = 0.03
KEYS = {"Enter": (13, "\r"), " ": (32, " "), "Escape": (27, ""), "Tab": (9, "")}


class PageError(AssertionError):
    """A script failed in the page. It may succeed once the page has loaded."""


class Tab:
    """A browser tab. ``errors`` collects the page's exceptions, blocked scripts and failed requests."""

    def __init__(self, to_browser: int, from_browser: int) -> None:
        self._to, self._from = to_browser, from_browser
        self._buffer = b""
        self._last_message_id = 0
        self._session = ""
        self.errors: list[str] = []
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Accessibility"):
            self.call(f"{domain}.enable")
        self.call("Emulation.setScrollbarsHidden", hidden=True)

    def call(self, method: str, **params: Any) -> dict[str, Any]:
        self._last_message_id += 1
        message = {"id": self._last_message_id, "method": method, "params": params}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._to, json.dumps(message).encode() + b"\0")
        while (response := self._receive()).get("id") != self._last_message_id:
            self._record_error(response)
        if "error" in response:
            raise PageError(response)
        return dict(response["result"])

    def open(self, url: str, *, width: int = 1280, height: int = 900, dark: bool = False) -> None:
        scheme = [{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}]
        self.call("Emulation.setEmulatedMedia", features=scheme)
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )
        self.call("Page.navigate", url="about:blank")
        # A navigation that starts before this one has finished may never return.
        self.until("location.href === 'about:blank'")
        self.errors.clear()
        self.call("Page.navigate", url=url)
        self.until("document.readyState === 'complete' && location.href !== 'about:blank'")

    def run(self, script: str) -> Any:
        """Evaluate ``script`` and return its value, awaiting it if it is a promise."""
        result = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in result:
            raise PageError(result["exceptionDetails"])
        return result["result"].get("value")

    def until(self, script: str) -> Any:
        """Wait until ``script`` evaluates to a truthy value, such as an element."""
        expression = f"(() => {{ const found = {script}; return found instanceof Node || found; }})()"
        try:
            return until(lambda: self.run(expression), script, ignoring=PageError, pause_s=POLL_S)
        except AssertionError as error:
            error.add_note(f"{self.text()}\n{self.errors}")
            raise

    def text(self) -> str:
        """Return the visible text of the page."""
        return str(self.run("document.body.innerText"))

    def shows(self, text: str) -> None:
        """Wait until the page shows ``text``."""
        self.until(f"document.body.innerText.includes({json.dumps(text)})")

    def click(self, label: str, within: str = "document") -> None:
        """Click the button or link with this label, once it is visible, enabled and not busy."""
        self.until(f"(() => {{ const one = {_control(label, within)}; one?.click(); return !!one; }})()")

    def locate(self, label: str, within: str = "document") -> tuple[float, float]:
        """Scroll to the control that ``click`` would choose, and return its center."""
        measure = "one?.scrollIntoView({block: 'nearest'}); return one?.getBoundingClientRect().toJSON()"
        box = self.until(f"(() => {{ const one = {_control(label, within)}; {measure}; }})()")
        return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2

    def click_at(self, point: tuple[float, float], *, count: int = 1) -> None:
        """Click with the mouse. With ``count=2``, this is the second click of a double click."""
        x, y = point
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=count)

    def press_key(self, key: str, *, repeats: int = 0, at_s: float | None = None) -> None:
        """Press a key, hold it for ``repeats`` repetitions, and release it. ``at_s`` is the Unix time."""
        code, text = KEYS[key]
        event = {"key": key, "windowsVirtualKeyCode": code, "timestamp": at_s or time.time()}
        for index in range(1 + repeats):
            self.call("Input.dispatchKeyEvent", type="keyDown", text=text, autoRepeat=index > 0, **event)
        self.call("Input.dispatchKeyEvent", type="keyUp", **event)

    def type(self, label: str, text: str) -> None:
        """Write into the field with this accessible name or placeholder, once it is there."""
        names = (
            "[one.getAttribute('aria-label'), one.placeholder, ...[...one.labels].map((l) => l.textContent)]"
        )
        is_match = f"{names}.includes({json.dumps(label)})"
        found = f"[...document.querySelectorAll('input, textarea, select')].find((one) => {is_match})"
        notify = "['input', 'change'].forEach((name) => one.dispatchEvent(new Event(name, {bubbles: true})))"
        write = f"one.value = {json.dumps(text)}; {notify}"
        self.until(f"(() => {{ const one = {found}; if (one) {{ {write}; }} return !!one; }})()")

    def choose_file(self, selector: str, path: Path) -> None:
        found = f"document.querySelector({json.dumps(selector)})"
        self.until(found)
        field = self.call("Runtime.evaluate", expression=found)["result"]["objectId"]
        self.call("DOM.setFileInputFiles", files=[str(path)], objectId=field)

    def screenshot(self, path: Path) -> None:
        shot = self.call("Page.captureScreenshot", format="png", captureBeyondViewport=True)
        path.write_bytes(b64decode(shot["data"]))

    def _receive(self) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            part = os.read(self._from, 1 << 20)
            assert part, "the browser has ended"
            self._buffer += part
        message, _, self._buffer = self._buffer.partition(b"\0")
        return dict(json.loads(message))

    def _record_error(self, event: dict[str, Any]) -> None:
        params = event.get("params", {})
        is_error = event.get("method") == "Log.entryAdded" and params["entry"]["level"] == "error"
        if is_error or event.get("method") == "Runtime.exceptionThrown":
            self.errors.append(json.dumps(params)[:500])


@contextmanager
def open_tab(home: Path) -> Iterator[Tab]:
    """Start a browser with this home directory."""
    read_end, to_browser = os.pipe()
    from_browser, write_end = os.pipe()
    shell_command = f'exec chromium "$@" 3<&{read_end} 4>&{write_end}'
    flags = (*FLAGS, "--remote-debugging-pipe", f"--user-data-dir={home}/profile", "about:blank")
    with (home / "log").open("ab") as log:
        process = subprocess.Popen(
            ["bash", "-c", shell_command, "chromium", *flags],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=(read_end, write_end),
            env={**os.environ, "HOME": str(home)},
            start_new_session=True,
        )
    os.close(read_end)
    os.close(write_end)
    try:
        yield Tab(to_browser, from_browser)
    finally:
        os.killpg(process.pid, 15)
        process.wait(DEADLINE_S)
        os.close(to_browser)
        os.close(from_browser)


def _control(label: str, within: str) -> str:
    is_usable = "!one.disabled && !one.ariaBusy && one.checkVisibility()"
    is_match = f"one.textContent.trim() === {json.dumps(label)} && {is_usable}"
    return f"[...{within}.querySelectorAll('button, a, summary')].find((one) => {is_match})"
