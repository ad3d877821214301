"""What became of each seed, by the answers of the addresses behind it."""

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.seed_status import Answers, SeedAnswer, SeedState, report

BEHIND = (Address("10.0.0.2:7701"), Address("10.0.0.3:7701"))


def state(answers: Answers, *addresses: Address, trouble: str = "") -> SeedState:
    (status,) = report([("n2:7701", addresses, trouble)], answers.of)
    return status.answer.state


def test_a_seed_has_the_best_answer_of_its_addresses() -> None:
    answers = Answers()
    assert state(answers, *BEHIND) == SeedState.UNTRIED
    answers.note(BEHIND[0], SeedState.UNREACHABLE, "no answer")
    assert state(answers, *BEHIND) == SeedState.UNREACHABLE
    answers.note(BEHIND[1], SeedState.REACHED)
    assert state(answers, *BEHIND) == SeedState.REACHED
    assert state(answers, trouble="unknown host name") == SeedState.UNRESOLVED


def test_a_member_that_advertises_the_name_of_a_seed_is_that_seed() -> None:
    """It may have dialled this node, which then never tries the addresses behind the name."""
    answers = Answers()
    answers.note(Address("n2:7701"), SeedState.REACHED)
    assert state(answers, *BEHIND) == SeedState.REACHED
    answers.note(Address("n2:7701"), SeedState.UNREACHABLE, "no answer")
    assert state(answers, *BEHIND) == SeedState.UNREACHABLE


def test_a_name_without_addresses_that_was_dialled_has_the_result_of_that() -> None:
    answers = Answers()
    answers.note(Address("n2:7701"), SeedState.UNREACHABLE, "the DNS server does not respond")
    assert state(answers) == SeedState.UNREACHABLE


def test_an_address_that_was_reached_once_is_known_to_be_open() -> None:
    answers = Answers()
    answers.note(BEHIND[0], SeedState.REACHED)
    answers.note(BEHIND[0], SeedState.UNREACHABLE, "no answer")
    assert answers.of(BEHIND[0]) == SeedAnswer(SeedState.UNREACHABLE, "no answer", was_reached=True)
    assert not answers.of(BEHIND[1]).was_reached
