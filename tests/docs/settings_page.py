"""Generates the table of docs/reference/settings.md: ``python -m tests.docs.settings_page``."""

import ast
import inspect
from collections.abc import Iterable, Iterator
from enum import Enum
from types import ModuleType
from typing import NamedTuple

from kvgossip import config
from kvgossip.config import Profile, Tuning
from tests.docs.markdown import ROOT, read

NAME = "docs/reference/settings.md"

OPERATOR_SETTINGS = (
    *("block_cache_bytes", "read_cache_bytes", "stream_bytes_max", "staged_bytes_max", "transfer_bytes_max"),
    *("compaction_quiet_ms", "connection_idle_ms", "clock_drift_ms_max", "forget_after_ms"),
    *("script_timeout_ms", "redis_idle_ms", "commit_timeout_ms", "catch_up_ms_max"),
)
"""The tuning settings that the page lists, in its order. For the others, it refers to the source."""

GENERATED_MARKER = (
    "<!-- The rest of this page is generated from docstrings: python -m tests.docs.settings_page -->\n"
)
"""Everything after this marker is generated."""

TUNING = """
## Tuning

The defaults suit most clusters, but you may need to adapt these settings to your hosts and network. Each node
may have its own values. Set them in the `[tuning]` table of the configuration file, or with variables such as
`KVGOSSIP_TUNING_BLOCK_CACHE_BYTES`.

"""

INTERNALS = """
## Internal settings and limits

The flags for replication and failure detection set `mechanism`, `fanout`, `exchange_interval_ms`,
`phi_threshold` and `repair_bytes_per_s`.

The other tuning settings, such as `own_fanout`, control details of the protocol, and exist for
experiments. `kvgossip serve --print-config` lists them with their values; add `--profile wan` to see that
profile's. [kvgossip/config.py](../../kvgossip/config.py) explains each of them, as well as the protocol's
fixed limits. For the limits on keys, values and requests, see the [HTTP reference](http.md#limits).
"""


class Documented(NamedTuple):
    """An attribute with a docstring."""

    name: str
    text: str


def documented(module: ModuleType, owner: str | None = None) -> list[Documented]:
    """Return the attributes of a module or of its class ``owner``, with their docstrings as Markdown."""
    source = inspect.getsource(module)
    tree = ast.parse(source)
    classes = {node.name: node.body for node in tree.body if isinstance(node, ast.ClassDef)}
    body = classes[owner] if owner else tree.body
    found = []
    for node, following in zip(body, [*body[1:], None], strict=True):
        if not isinstance(node, ast.Assign | ast.AnnAssign):
            continue
        name = ast.unparse(node.target if isinstance(node, ast.AnnAssign) else node.targets[0])
        text = ""
        if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
            text = str(following.value.value)
        found.append(Documented(name, as_markdown(text)))
    return found


def as_markdown(docstring: str) -> str:
    paragraphs = inspect.cleandoc(docstring).replace("``", "`").split("\n\n")
    return "\n".join(" ".join(paragraph.split()) for paragraph in paragraphs)


def format_value(name: str, value: object) -> str:
    """Format a value with the unit that its name indicates."""
    match value:
        case bool():
            return f"`{str(value).lower()}`"
        case Enum():
            return f"`{value.value}`"
        case 0:
            return "0"
        case int() if "_ms" in name.lower():
            days, rest = divmod(value, 24 * 3_600_000)
            return f"{value:,} ms" + (f" ({days} days)" if 0 < days < 365 and not rest else "")
        case int() if "_bytes" in name.lower():
            size = f"{value >> 20} MiB" if value >= 1 << 20 else f"{value >> 10} KiB"
            return f"{value:,} bytes" + (f" ({size})" if value >= 1 << 10 else "")
        case int():
            return f"{value:,}"
        case None | () | "":
            return "none"
        case float():
            return str(value)
        case _:
            return f"`{value}`"


def row(*cells: str) -> str:
    escaped = [cell.replace("|", "\\|") for cell in cells]
    return f"| {' | '.join(escaped)} |\n"


def tuning(listed: Iterable[Documented]) -> Iterator[str]:
    wan = Tuning.of(Profile.WAN)
    yield row("setting", "default", "description")
    yield "|---|---|---|\n"
    for found in listed:
        default, wan_value = (
            format_value(found.name, getattr(tuned, found.name)) for tuned in (Tuning(), wan)
        )
        default += "" if default == wan_value else f" (`wan`: {wan_value})"
        yield row(f"`{found.name}`", default, found.text.replace("\n", " "))


def settings_page() -> str:
    by_name = {found.name: found for found in documented(config, "Tuning")}
    table = tuning(by_name[name] for name in OPERATOR_SETTINGS)
    preamble, marker, _ = read(NAME).partition(GENERATED_MARKER)
    return "".join((preamble, marker, TUNING, *table, INTERNALS))


if __name__ == "__main__":
    (ROOT / NAME).write_text(settings_page())
    print(f"wrote {NAME}")
