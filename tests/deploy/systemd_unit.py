"""The directives and the environment of the unit in docker/systemd."""

from collections import defaultdict

from tests.deploy.documents import DOCKER

DIRECTORY = DOCKER / "systemd"
UNIT = DIRECTORY / "kvgossip.service"
DROP_IN = DIRECTORY / "credentials.conf"


def directives() -> dict[str, list[str]]:
    """Return the values of each directive, in order, across all sections of the unit and its drop-in."""
    found: dict[str, list[str]] = defaultdict(list)
    for line in (UNIT.read_text() + DROP_IN.read_text()).splitlines():
        name, separator, value = line.partition("=")
        if separator and not line.startswith("#"):
            found[name].append(value)
    return found


def environment() -> dict[str, str]:
    """Return the service's environment, with the example environment file installed."""
    file = [
        line for line in (DIRECTORY / "kvgossip.env").read_text().splitlines() if not line.startswith("#")
    ]
    return dict(text.split("=", 1) for text in (*directives()["Environment"], *file))
