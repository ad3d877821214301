"""Key history: records the earlier versions of keys, enforces their retention, and reads them.

``model/history`` defines the records, the policies and their terms. Both are ordinary LWW rows, so they
replicate and expire like client data. A record replicates separately from its write, and either can arrive
first.

The TTL of a record's row implements its retention period. With a period of a day, the *initial expiry* is::

    a PUT without a TTL     never
    a PUT with a TTL        a day after the value expires
    a DELETE                a day after the delete

When the version is replaced, it is *retired*: the row gets its *final expiry*, normally a day from then. The
row becomes a tombstone at its expiry, or earlier if it is trimmed.

In reading order: ``history_rows`` accesses the rows, and ``policy_table`` holds the policies. ``recorder``
records each local write in the same commit, and ``backfill`` saves what a merge or GC would discard
unrecorded. ``retention`` trims, purges and retires the records in background steps. ``reader`` lists and
classifies the versions of a key.
"""
