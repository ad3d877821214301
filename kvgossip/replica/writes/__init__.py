"""The write path: turns client operations into CRDT entries, and persists them by group commit.

To *stage* a change is to add it to the *open batch*. A *batch* holds the rows and metadata records of one
atomic commit, and the responses that wait for it. While one batch is *in flight* to the disk, new writes
collect in the next, so that many share one sync (*group commit*)::

    client write ──► open batch ──► batch in flight ──► store
                     └──────── staged ───────────┘      committed

Later writes and transactions see staged rows, but readers and peers see only committed ones. A write is
therefore acknowledged and replicated only after its batch is durable, and even a rejection waits for the
staged rows on which it depends. ``write_dispatch.py`` is the entry point, and
``commit_handler.py`` continues after the commit.

In reading order: ``operations`` lists what a client can submit, ``admission`` decides whether the node
accepts it, and ``datatypes/`` computes the new entry, with a dot and a timestamp from ``writer_id``.
``staging_area`` adds it to a ``pending_batch``, which ``group_commit`` commits together with the records of
``metadata``. A ``transaction`` puts several reads and writes into one commit, and can undo them with
``savepoints``. ``collection_filter`` saves reads, ``deletions`` tells watches whether a delete has removed a
value, and ``committed_rows`` reads the result.
"""
