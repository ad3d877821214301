"""The starting states of the search, each with the steps that matter from there."""

from tests.security.histories.product import REPLICATE
from tests.security.histories.search import Scenario
from tests.security.histories.steps import EDITS, FILE_EDITS, ONLINE, REVOCATIONS

FILES = ("plain", "plain", "")
MARKED = "plain" + REPLICATE
OPTED_IN = ("opt-in at 0", "sync 0>1", "sync 0>2")
RETIRED = (*OPTED_IN, "backup at 0", "remove at 0 reaching all")
DELIVERIES = ("hello", "row", "sync")
RESTORES = ("restore", "new", "new plain", "restart", "confirm")
DISKS = ("disk full", "disk failing", "disk free")
MERGES = ("join", "row", "foreign-row", "sync", "ask", "restart")
SCENARIOS = {
    "everything": Scenario(
        FILES, (), (*EDITS, *FILE_EDITS, *DELIVERIES, *RESTORES, "opt-in", "backup"), (2, 3, 5)
    ),
    "opting in": Scenario(
        ("plain", "stale", "renamed"), (), ("opt-in", "rotate", "remove", "row", "sync"), (2, 4, 6)
    ),
    "opting in again": Scenario(
        ("plain", "stale", ""),
        ("opt-in at 0", "remove at 0"),
        ("opt-in", "add", "grant", "row", "restart"),
        (2, 3, 6),
    ),
    "credentials": Scenario(
        FILES, OPTED_IN, ("add", "rotate", "keep-old", "drop-old", "revoke-id", "remove", "row"), (2, 3, 5)
    ),
    "permissions": Scenario(FILES, OPTED_IN, ("grant", "revoke", "remove", "add", "row"), (2, 4, 6)),
    "files": Scenario(
        FILES,
        OPTED_IN[:1],
        ("revoke", "remove", "add", "row", "file renamed", "file rescue", "restart"),
        (2, 3, 5),
    ),
    "restores": Scenario(
        FILES,
        (*OPTED_IN, "backup at 0", "remove at 0"),
        (*RESTORES, *DELIVERIES, "file rescue", "opt-in"),
        (2, 3, 5),
    ),
    "an established cluster": Scenario(
        FILES,
        (*OPTED_IN, "keep-old at 0", "sync 0>1", "backup at 1"),
        (*EDITS, "restore", "row", "sync"),
        (1, 2, 4),
    ),
    "acknowledgments": Scenario(
        FILES,
        OPTED_IN,
        ("add", "keep-old", "rotate", "remove", "row"),
        (0, 1, 2),
        last_steps=tuple(edit + ONLINE for edit in REVOCATIONS),
    ),
    "waiting": Scenario(FILES, OPTED_IN, ("keep-old", "rotate"), (0, 2, 2), last_steps=("wait" + ONLINE,)),
    "acknowledgments of a permission": Scenario(
        FILES, OPTED_IN, ("grant", "revoke", "row"), (1, 2, 3), last_steps=("revoke" + ONLINE,)
    ),
    "acknowledgments with other files": Scenario(
        ("renamed", "stale", ""),
        ("opt-in at 0",),
        ("opt-in", "sync", "restart"),
        (0, 2, 3),
        last_steps=("remove" + ONLINE, "rotate" + ONLINE),
    ),
    "disks": Scenario(FILES, OPTED_IN, (*DISKS, "remove", "rotate", "row", "sync", "restart"), (2, 3, 4)),
    "acknowledgments with sick disks": Scenario(
        FILES, OPTED_IN, (*DISKS, "remove"), (0, 2, 3), last_steps=("remove" + ONLINE, "wait" + ONLINE)
    ),
    "a merge with an open node": Scenario(
        FILES, (), ("opt-in", "remove", "join", "sync", "restart"), (3, 5, 6), clusters=(0, 0, 1)
    ),
    "a merge of two ledgers": Scenario(
        ("plain", "", "stale"),
        ("opt-in at 0", "sync 0>1", "opt-in at 2"),
        ("rotate", *MERGES),
        (2, 3, 5),
        clusters=(0, 0, 1),
    ),
    "a merge after a revocation": Scenario(
        ("plain", "", "stale"),
        ("opt-in at 0", "sync 0>1", "backup at 0", "remove at 0 reaching all"),
        ("opt-in", "restore", "new", "give-up", *MERGES),
        (2, 4, 5),
        clusters=(0, 0, 1),
    ),
    "an interrupted merge": Scenario(
        ("plain", "", "stale"),
        ("opt-in at 0", "sync 0>1", "remove at 0 reaching all", "opt-in at 2", "join 2>0"),
        ("hello", *MERGES),
        (2, 4, 5),
        clusters=(0, 0, 1),
    ),
    "a merge into two nodes": Scenario(
        ("plain", "stale", ""),
        ("opt-in at 0", "remove at 0", "opt-in at 1", "sync 1>2", "join 1>0"),
        ("rotate", *MERGES),
        (2, 3, 4),
        clusters=(0, 1, 1),
    ),
    "a merge with a grant that only a backup has": Scenario(
        ("plain", "", "stale"),
        ("opt-in at 0", "sync 0>1", "keep-old at 0", "backup at 0", "restore at 0", "opt-in at 2"),
        ("remove", *MERGES),
        (2, 3, 4),
        clusters=(0, 0, 1),
    ),
    "marked files": Scenario(
        FILES,
        RETIRED,
        (
            *("restore", f"restore {MARKED}", f"new {MARKED}", f"alone {MARKED}"),
            *("give-up", "join", "foreign-row", *DELIVERIES, "restart", "confirm"),
        ),
        (2, 4, 4),
    ),
}
