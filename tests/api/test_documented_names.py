"""The Python names that the docs mention can be imported, and do what the docs say."""

import inspect
import re
from importlib import import_module

import pytest

from kvgossip.runtime.node import Node
from kvgossip.runtime.streams.member_feed import MemberEventKind
from tests.api.admin.second_node import QUICK, joined
from tests.api.server import memory_node, serving
from tests.docs.markdown import ROOT, read, rows, section
from tests.waiting import until

EVENTS = section(read("docs/reference/admin-api.md"), "Membership events")
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
PACKAGES = "|".join(sorted(path.parent.name for path in ROOT.glob("kvgossip/*/__init__.py")))
DOTTED = re.compile(rf"(?<!/)\bkvgossip\.(?:{PACKAGES})\.[\w.]*\w")  # not a file name
NAMES = sorted({name for page in PAGES for name in DOTTED.findall(page.read_text())})


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once, because the request path is irrelevant here."""


@pytest.mark.parametrize("name", NAMES)
def test_every_documented_dotted_name_resolves(name: str) -> None:
    module, _, last = name.rpartition(".")
    try:
        import_module(name)
    except ModuleNotFoundError:
        assert hasattr(import_module(module), last)


def test_a_hook_takes_every_kind_of_event_that_is_listed() -> None:
    assert list(inspect.signature(Node.on_member).parameters) == ["self", "kind", "hook"]
    assert [row[0].strip("`") for row in rows(EVENTS)] == [kind.value for kind in MemberEventKind]


def test_the_hook_of_the_example_is_called_for_a_new_member() -> None:
    (example,) = re.findall(r"^```python\n(.*?)^```", EVENTS, re.MULTILINE | re.DOTALL)
    printed: list[tuple[str, ...]] = []
    names: dict[str, object] = {"print": lambda *words: printed.append(words)}
    exec(example, names)
    greet_new_members = names["greet_new_members"]
    assert callable(greet_new_members)
    with serving(memory_node("n1", tuning=QUICK)) as server:
        greet_new_members(server.node)
        with joined(server):
            until(lambda: bool(printed))
    assert printed == [("hello,", "n2")]
