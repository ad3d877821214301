"""Gives the package its readme. Everything else is in pyproject.toml.

A package index shows README.md without the files beside it, so links to them would lead nowhere. There, only
the text of such a link stays, and images are omitted.
"""

import re
from pathlib import Path

from setuptools import setup

README = Path(__file__).with_name("README.md").read_text(encoding="utf-8")
RELATIVE_LINK = r"\[([^\]]+)\]\((?!https?://)[^)]+\)"

setup(
    long_description=re.sub(RELATIVE_LINK, r"\1", re.sub(rf"!{RELATIVE_LINK}\n*", "", README)),
    long_description_content_type="text/markdown",
)
