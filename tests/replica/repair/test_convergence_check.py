"""The convergence check passes while clients write, but only if no member lacks an earlier write."""

from dataclasses import replace

import pytest
from msgspec import structs

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.health import HealthProblem
from kvgossip.wire import codec
from kvgossip.wire.messages import HandoverAsk, HandoverTold, RootAnswer, RootAsk
from tests.replica.manual_replica import start_cluster

OLD, NEW = 7, 8
"""The writers of the earlier writes, and of those that are in flight."""


class ScriptedPeers:
    """A real n1 that has the earlier writes 1 to 5, and two peers whose responses the test dictates."""

    def __init__(self):
        nodes = start_cluster(3, 500)
        self.node, self.peers = nodes[0], {peer.address: peer for peer in nodes[1:]}
        self.cover((1, 5))
        self.round_count = self.poll_count = 0

    def cover(self, *ranges):
        self.node.replica.group_commit.stage_clock(NodeClock({OLD: ranges}))
        self.node.perform_effects()
        self.node.commit()

    def state(self, name, *, old=((1, 5),), is_writing=False, **fields):
        """Return a peer's two responses. By default, all roots and clock hashes differ."""
        clock = NodeClock({OLD: old, **({NEW: ((1, self.round_count + 1),)} if is_writing else {})})
        root = RootAnswer(0, fields.pop("root", int(name[1])), 0, fields.pop("clock_hash", int(name[1])))
        told = HandoverTold(1, True, encode_clock(clock), is_vouched=True, gc_horizon_id=INITIAL_HORIZON.id)
        return root, structs.replace(told, **fields)

    def check(self, n2, n3=dict, **options):
        """``n2`` and ``n3`` return the arguments of ``state``, or None to stay silent."""
        node = self.node
        ticket, deadline_ms = node.replica.check_convergence(node.now, **options), node.ms + 10_000
        node.perform_effects()
        while ticket not in node.results:
            assert node.ms <= deadline_ms
            sends, node.sends = node.sends, []
            for send in sends:
                self._respond(send.to, codec.decode(send.data), n2 if send.to == "n2:1" else n3)
            node.advance(5)
        assert not node.replica._components.clock_polls._polls
        report = node.results[ticket]
        self.behind = [member.name for member in report.members if member.replica in report.behind]
        return report

    def _respond(self, address, request, describe):
        if isinstance(request, RootAsk | HandoverAsk) and (fields := describe()) is not None:
            root, told = self.state(address, **fields)
            if isinstance(request, RootAsk):
                self.round_count += address == "n2:1"
                self.node.receive(self.peers[address], structs.replace(root, sequence=request.sequence))
            else:
                self.poll_count += 1
                self.node.receive(self.peers[address], structs.replace(told, number=request.number))


@pytest.fixture
def cluster():
    return ScriptedPeers()


def starts_writing(cluster, **fields):
    """A peer whose new writes begin after the round that sets the target."""
    return lambda: {"is_writing": cluster.round_count >= 2, **fields}


def test_equal_roots_pass_in_one_round_without_clocks(cluster):
    report = cluster.check(lambda: {"root": 0}, lambda: {"root": 0})
    assert (report.converged, report.are_roots_equal) == (True, True)
    assert (cluster.round_count, cluster.poll_count) == (1, 0)


def test_newer_writes_excuse_different_roots(cluster):
    report = cluster.check(starts_writing(cluster))
    assert (report.converged, report.are_roots_equal, cluster.round_count) == (True, False, 3)


def test_different_roots_fail_on_a_quiet_cluster(cluster):
    assert not cluster.check(dict).converged
    assert not cluster.behind


def test_equal_clocks_with_different_roots_fail_despite_newer_writes(cluster):
    assert not cluster.check(starts_writing(cluster, clock_hash=3)).converged


def test_a_member_that_lacks_an_earlier_write_is_named_and_polled_ever_less(cluster):
    assert not cluster.check(starts_writing(cluster), lambda: {"old": ((1, 2), (4, 5))}).converged
    assert (cluster.behind, cluster.round_count) == (["n3"], 11)


def test_the_asking_node_can_be_behind_too(cluster):
    assert not cluster.check(starts_writing(cluster, old=((1, 6),))).converged
    assert cluster.behind == ["n1", "n3"]


def test_a_member_may_catch_up_during_the_check(cluster):
    report = cluster.check(starts_writing(cluster), lambda: {"old": ((1, min(cluster.round_count, 5)),)})
    assert (report.converged, cluster.round_count) == (True, 6)


@pytest.mark.parametrize(("lag_s", "passes"), [(4, True), (9, False)])
def test_a_member_that_is_catching_up_gets_more_time_but_not_forever(cluster, lag_s, passes):
    def n3():
        return {"old": ((1, min(cluster.node.ms // (10 * lag_s), 100)),)}

    cluster.cover((1, 100))
    assert cluster.check(starts_writing(cluster, old=((1, 100),)), n3).converged == passes


def test_a_clock_that_may_omit_writes_proves_nothing(cluster):
    assert not cluster.check(starts_writing(cluster), lambda: {"is_vouched": False}).converged


def test_a_member_must_send_its_clock_in_the_deciding_round(cluster):
    def n3():
        return {"old": ((1, 4),)} if cluster.round_count <= 2 else {"clock": b""}

    assert not cluster.check(starts_writing(cluster), n3).converged


@pytest.mark.slow
def test_the_target_keeps_more_ranges_than_a_node_clock(cluster):
    shared = ((1, 5), *((n, n) for n in range(10, 10 + 4 * (CLOCK_RANGES_MAX - 1), 4)))
    cluster.cover(*shared)
    only_at_n3 = (shared[-1][0] - 2,) * 2

    def n3():
        return {"old": (only_at_n3,) if cluster.round_count <= 2 else shared}

    assert not cluster.check(starts_writing(cluster, old=shared), n3).converged


def test_naming_a_horizon_does_not_prove_having_its_writes(cluster):
    """Both peers are dropping stale rows, and n1 reaches their horizon only after the target is set."""
    horizon = GcHorizon(9, NodeClock({OLD: ((1, 6),)}))

    def n3():
        if cluster.round_count == 3:
            cluster.node.replica.horizon_state.observe(horizon)
            cluster.cover((1, 6))
        return {"gc_horizon_id": horizon.id}

    assert not cluster.check(starts_writing(cluster, gc_horizon_id=horizon.id), n3).converged
    assert cluster.behind == ["n2", "n3"]


@pytest.mark.parametrize("rounds", [0, 1, 2])
def test_a_member_that_goes_silent_is_shown_without_a_root(cluster, rounds):
    report = cluster.check(starts_writing(cluster), lambda: {} if cluster.round_count <= rounds else None)
    assert (report.converged, report.members[2].root) == (False, None)


def test_a_silent_member_does_not_hide_one_that_is_behind(cluster):
    cluster.check(lambda: {"old": ((1, 4),)}, lambda: None)
    assert cluster.behind == ["n2"]


def test_a_survey_of_the_roots_takes_one_round(cluster):
    assert not cluster.check(dict, roots_only=True).converged
    assert cluster.round_count == 1


def test_an_incomplete_node_does_not_prolong_its_check(cluster):
    table = cluster.node.replica.peers.membership.table
    table.local_member = replace(table.local_member, health_problems=(HealthProblem.DATA_INCOMPLETE,))
    assert not cluster.check(dict).converged
    assert cluster.round_count == 1


def test_a_restarted_node_does_not_reuse_the_number_of_a_round(cluster):
    def first_requests(node):
        node.replica.check_convergence(node.now)
        node.perform_effects()
        return {message for message in node.take_messages() if isinstance(message, RootAsk)}

    (before,) = first_requests(cluster.node)
    restarted = cluster.node.crash_and_restart(start=1_000)
    restarted.meet(cluster.peers["n2:1"])
    (after,) = first_requests(restarted)
    assert before != after
