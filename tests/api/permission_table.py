"""Each path with its methods and the right that it needs, as two pages of docs/ list them.

python -m tests.api.permission_table          prints the rows, which the pages go on with what a path is for
"""

from kvgossip.api.http.cors import READING
from kvgossip.api.routes.table import TABLE
from kvgossip.model.permissions import Act

APPLICATIONS, OPERATORS = "docs/HTTP.md", "docs/OPERATORS-API.md"
OF_KEYS = {(), (Act.READ,), (Act.WRITE,)}
"""The rights of applications. Whatever needs another one, or none, is for operators."""


def listed(page: str) -> list[list[str]]:
    """The first three cells of each row on ``page``. HEAD is left out: it goes with each GET."""
    found: list[list[str]] = []
    for path in dict.fromkeys(route.path for route in TABLE):
        needed = {route.method: route.rights for route in TABLE if route.path == path}
        assert needed.pop("HEAD", None) == needed.get("GET")
        is_of_keys = set(needed.values()) <= OF_KEYS or path.startswith("/v1/history/")
        if page == (APPLICATIONS if is_of_keys else OPERATORS):
            found.append([f"`{path}`", ", ".join(needed), _rights(needed)])
    return found


def _rights(needed: dict[str, tuple[Act, ...] | None]) -> str:
    reading = {_name(rights) for method, rights in needed.items() if method in READING}
    changing = {_name(rights) for method, rights in needed.items() if method not in READING}
    return "; ".join([*reading, *(f"{name} to modify" if reading else name for name in changing)])


def _name(rights: tuple[Act, ...] | None) -> str:
    if rights is None:
        return "none"
    return " and ".join(f"`{right}`" for right in rights) or "any account"


if __name__ == "__main__":
    for cells in listed(APPLICATIONS) + listed(OPERATORS):
        print(f"| {' | '.join(cells)} |")
