"""Renders a recorded run as a self-contained HTML page that replays it.

The recording is embedded as JSON in the ``watch.html`` template, so the page works offline.
"""

import json
from pathlib import Path

from kvgossip.sim.recording import Recording

TEMPLATE = Path(__file__).with_name("watch.html")
_PLACEHOLDER = '<script id="data" type="application/json">null</script>'


def page(recording: Recording) -> str:
    """Return the HTML page for a recording. The output is deterministic."""
    data = json.dumps(recording.as_dict(), separators=(",", ":"))
    data = data.replace("<", "\\u003c")  # so that no string can close the script element
    before, after = TEMPLATE.read_text().split(_PLACEHOLDER)
    return f"{before}{_PLACEHOLDER.replace('null', data)}{after}"
