"""``ReplicaPool`` behaves like a set."""

from random import Random

from kvgossip.model.ids import ReplicaId
from kvgossip.replica.membership.swim.member_rows import ReplicaPool


def test_pool_matches_a_builtin_set_under_random_operations() -> None:
    rng, pool, model = Random(1), ReplicaPool(), set[ReplicaId]()
    for _ in range(2_000):
        replica = ReplicaId(rng.randrange(20))
        if rng.random() < 0.5:
            pool.add(replica)
            model.add(replica)
        else:
            pool.discard(replica)
            model.discard(replica)
        assert len(pool) == len(pool.order)
        assert sorted(pool.order) == sorted(model)
        assert all((ReplicaId(number) in pool) == (number in model) for number in range(20))
