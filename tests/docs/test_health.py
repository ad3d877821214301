"""The health tables of docs/operations/monitoring.md agree with the code and with the fault tests."""

import re

from kvgossip.config import Tuning
from kvgossip.model.health import REACTIONS
from kvgossip.node.lifecycle.catch_up import CONTACT_MS
from kvgossip.runtime.pause_detector import PAUSE_MS
from tests.docs.markdown import read, rows, section
from tests.faults.health.table import TABLE

HEALTH = section(read("docs/operations/monitoring.md"), "Health")


def names_in(cell: str) -> list[str]:
    return re.findall(r"`([\w-]+)`", cell)


def test_every_problem_is_listed_with_its_reactions_in_order_of_precedence() -> None:
    listed = [
        (problem, names_in(reactions))
        for problems, reactions in rows(section(HEALTH, "Problems and reactions"))
        for problem in names_in(problems)
    ]
    assert listed == [(problem, reactions.names) for problem, reactions in REACTIONS.items()]


def test_the_table_of_conditions_is_the_one_that_the_fault_tests_assert() -> None:
    listed = rows(HEALTH.partition("\n### ")[0].replace("`", ""))
    assert listed == [[condition, *(cell or "none" for cell in row)] for condition, row in TABLE.items()]


def test_the_stated_times_are_those_of_the_code() -> None:
    text = " ".join(section(HEALTH, "Restarts and pauses").split())
    words = {2_000: "two", 4_000: "four"}
    assert f"is {words[PAUSE_MS]} seconds or more" in text
    assert f"{words[CONTACT_MS]} seconds for that contact" in text
    assert f"{Tuning().catch_up_ms_max // 1_000} seconds in all" in text
