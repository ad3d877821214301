"""An exhaustive check of short histories of the replicated accounts (docs/internals/testing.md).

A step runs an account command, delivers a message, merges clusters, edits a file, breaks a disk, or restarts,
restores or replaces a node. Nothing arrives unless a step delivers it, so all partitions and orders occur.

The search changes one account with one permission, and uses no passwords. It takes the tokens that a change
revokes from the node's own listing. It does not check these cases:

* An empty node that reaches no seed, until it joins the cluster.
* An unmarked file's account at a node that has no row about it yet, and a data directory that was copied
  instead of restored.
* Which account a token logs in to if concurrent files gave it two names, and which valid credentials work
  while a merge is in progress.
* A crash between the commit of the first quarantined row and the next commit, which records the quarantine.
* A lockout after the only survivor has joined restored nodes. It cannot vouch for their backup, so an
  operator must confirm.

Tests with real nodes in ``tests/service`` cover the choice of a merge's winner, zones and stalled disks.
"""
