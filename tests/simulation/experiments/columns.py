"""The headings and explanations of the columns that ``kvgossip sim spread`` does not have."""

from kvgossip.lab.sim.experiments import markdown

PARTITION_LABELS = {
    "t_last, ms": "time to converge, ms",
    "all alive everywhere, ms": "time until all members are alive, ms",
    "kB sent a node until t_last": "kB sent per node until convergence",
}
"""The names that ``bench partition`` has for these figures. Other experiments keep Demers' ``t_last``."""
MEANINGS = markdown.MEANINGS | {
    "table": "the table of Demers et al. (1987), for 1,000 nodes: 1 is push with feedback and counter,"
    " 2 is blind push with coin, and 3 is pull with feedback and counter",
    "k": "a node stops spreading the rumor after k contacts with nodes that already have it (tables 1 and 3),"
    " or with probability 1/k after any contact (table 2)",
    "loss, %": "the share of frames that the network drops",
    "keys": "the number of keys to transfer in the heal and in the first copy",
    "residue of the rumor": "the fraction of nodes that rumors missed, and that anti-entropy had to repair",
    "t_avg, ms": "the mean time until a node had the write",
    "t_last, ms": "the time until all nodes had the write",
    "first suspicion, s": "the time from the crash until some node suspected the crashed node",
    "down everywhere, s": "the time from the crash until all nodes considered it down",
    "restarted, alive everywhere, s": "the time from its restart until all nodes considered it alive",
    "largest message, B": "the size of the largest membership message, in bytes",
    "steady state": "the copies of an entry that entered each other zone, without faults; 1 is the minimum",
    "heal": "the same, for the writes made during a partition between the zones",
    "first copy": "the same, when a new zone copied the existing data",
}
