"""A stopping node rejects its last writes as ``overloaded``, which the clients' messages must not repeat."""

import pytest

from kvgossip.api.http.problem import Problem, problem_document
from kvgossip.client.http.request import describe_problem
from kvgossip.replica.interface.results import Rejected
from kvgossip.runtime.client_writes import _STOPPING
from kvgossip.runtime.engine import _STOPPED


@pytest.mark.parametrize("rejection", [_STOPPING, _STOPPED])
def test_stopping_node_is_not_called_overloaded(rejection: Rejected) -> None:
    problem = problem_document(Problem[rejection.reason.name], rejection.detail)
    assert describe_problem(problem) == rejection.detail


def test_overloaded_node_is_called_overloaded() -> None:
    assert describe_problem(problem_document(Problem.OVERLOADED, "wait")) == "The node is overloaded: wait"
