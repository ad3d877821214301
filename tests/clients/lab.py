"""Operating the lab's page in a browser tab."""

from tests.clients.tab import Tab

TOUR = "document.querySelector('#act')"
CONTROLS = "document.querySelector('#controls')"


def press(tab: Tab, label: str, within: str = CONTROLS) -> None:
    """Click a button of the lab, and wait until its action has finished."""
    wait_until_idle(tab)
    tab.click(label, within)
    wait_until_idle(tab)


def predict(tab: Tab, kind: str, value: str) -> None:
    tab.click(value, f"document.querySelector('#act [aria-label=\"{kind} will hold\"]')")


def wait_until_idle(tab: Tab) -> None:
    tab.until("document.querySelector('#place').textContent && pendingActionCount === 0")
