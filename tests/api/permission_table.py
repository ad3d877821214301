"""Generates the path, method and permission columns of the endpoint tables in http.md and admin-api.md.

Run ``python -m tests.api.permission_table`` to print the rows. The pages add a description to each, and may
combine paths with the same methods and permissions.
"""

from kvgossip.api.http.cors import SAFE_METHODS
from kvgossip.api.routes.table import ROUTES
from kvgossip.model.permissions import Action

APPLICATIONS, OPERATORS = "Endpoints", "Admin endpoints"
"""The headings of the two tables."""
DATA_PERMISSIONS = {(), (Action.READ,), (Action.WRITE,)}
"""The permissions of application endpoints. All others, including public ones, are for operators."""


def endpoint_rows(heading: str) -> list[list[str]]:
    """Return the first three cells of each row under ``heading``. HEAD is implied by GET and omitted."""
    rows: list[list[str]] = []
    for path in dict.fromkeys(route.path for route in ROUTES):
        needed = {route.method: route.permissions for route in ROUTES if route.path == path}
        assert needed.pop("HEAD", None) == needed.get("GET")
        is_data_endpoint = set(needed.values()) <= DATA_PERMISSIONS or path.startswith("/v1/history/")
        if heading == (APPLICATIONS if is_data_endpoint else OPERATORS):
            rows.append([f"`{path}`", ", ".join(needed), _permissions_cell(needed)])
    return rows


def _permissions_cell(needed: dict[str, tuple[Action, ...] | None]) -> str:
    reading = {_name(permissions) for method, permissions in needed.items() if method in SAFE_METHODS}
    changing = {_name(permissions) for method, permissions in needed.items() if method not in SAFE_METHODS}
    return "; ".join([*reading, *(f"{name} to modify" if reading else name for name in changing)])


def _name(permissions: tuple[Action, ...] | None) -> str:
    if permissions is None:
        return "none"
    return " and ".join(f"`{permission}`" for permission in permissions) or "any account"


if __name__ == "__main__":
    for cells in endpoint_rows(APPLICATIONS) + endpoint_rows(OPERATORS):
        print(f"| {' | '.join(cells)} |")
