"""Gives the package its readme, and rejects unsupported builds of Python. The rest is in pyproject.toml.

A package index shows README.md without the files beside it, so links to them would lead nowhere. There, only
the text of such a link stays, and images are omitted.
"""

import re
import sys
from pathlib import Path

from setuptools import setup

README = Path(__file__).with_name("README.md").read_text(encoding="utf-8")
RELATIVE_LINK = r"\[([^\]]+)\]\((?!https?://)[^)]+\)"

# requires-python cannot express this, and pip would only report a dependency that it cannot install.
if sys.implementation.name != "cpython" or "t" in getattr(sys, "abiflags", ""):
    sys.exit(
        "kvgossip needs Python 3.15 or later (CPython, not free-threaded) for its compiled dependencies."
        " The client has none: pip install ./client"
    )

setup(
    long_description=re.sub(RELATIVE_LINK, r"\1", re.sub(rf"!{RELATIVE_LINK}\n*", "", README)),
    long_description_content_type="text/markdown",
)
