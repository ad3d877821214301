"""The health tables of docs/operations/monitoring.md agree with the code and with the fault tests."""

import re

from kvgossip.config import Tuning
from kvgossip.model.health import REACTIONS
from kvgossip.replica.bootstrap.catch_up import CONTACT_MS
from kvgossip.runtime.pause_detector import PAUSE_MS
from tests.docs.markdown import read, rows, section
from tests.faults.health.table import TABLE

HEALTH = section(read("docs/operations/monitoring.md"), "Health")
NUMBERS = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten")


def names_in(cell: str) -> list[str]:
    return re.findall(r"`([\w-]+)`", cell)


def stated_ms(subject: str) -> set[int]:
    """The durations in the clauses that match ``subject``, however they are worded."""
    text = " ".join(section(HEALTH, "Restarts and pauses").lower().split())
    return {
        1_000 * (NUMBERS.index(number) if number in NUMBERS else int(number))
        for clause in re.split(r"[.;] |, and ", text)
        if re.search(subject, clause)
        for number in re.findall(rf"\b(\d+|{'|'.join(NUMBERS)})(?: or more)?[ -](?:seconds?|s)\b", clause)
    }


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
    assert stated_ms(r"\*pause\*|forward step") == {PAUSE_MS}
    assert stated_ms("contact") == {CONTACT_MS}
    assert stated_ms("catch_up_ms_max") == {Tuning().catch_up_ms_max}
