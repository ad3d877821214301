"""Print a pip requirements file that pins each dependency in pyproject.toml to its declared lower bound.

It covers the build, the package, its extras and the dependency group ``test``.
"""

import re
import tomllib
from pathlib import Path


def lowest_versions(pyproject: str) -> list[str]:
    """Return ``name==version`` for each dependency. Raises ``ValueError`` if one has no lower bound."""
    document = tomllib.loads(pyproject)
    requirements = [
        *document["build-system"]["requires"],
        *document["project"]["dependencies"],
        *(item for extra in document["project"]["optional-dependencies"].values() for item in extra),
        *document["dependency-groups"]["test"],
    ]
    pins = []
    for requirement in requirements:
        bound = re.fullmatch(r"([\w.-]+)[>=]=([\d.]+)(?:,[^;]*)?(;.*)?", requirement)
        if bound is None:
            raise ValueError(f"'{requirement}' has no lower bound: write it as NAME>=VERSION")
        pins.append(f"{bound[1]}=={bound[2]}{bound[3] or ''}")
    return pins


if __name__ == "__main__":
    print(*lowest_versions((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8")), sep="\n")
