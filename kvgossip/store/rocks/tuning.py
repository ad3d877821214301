"""The options of RocksDB, and the CPU priority of its background threads.

**Memory** consists of the memtables (at most twice ``MEMTABLE_BYTES_MAX``) and one shared block cache, which
includes indexes and filters. It does not grow with the number of rows. ``python -m bench memory`` measures it
with 1,000,000 rows of 20-byte keys and 100-byte values.

These options brought no gain with that many rows: a larger block cache or larger memtables, pinned indexes
and filters, the hyper clock cache, a hash index within blocks, ``allow_mmap_reads``, other block sizes, later
compaction, and no compression.
"""

import os
from contextlib import suppress
from pathlib import Path

from rocksdict import BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options, Rdict

from kvgossip.store.rocks.compaction import COMPACTION_BYTES_MAX
from kvgossip.store.rocks.limits import LOG_BYTES_MAX, MEMTABLE_BYTES_MAX

DELETES_WINDOW = 1_024
"""A file is marked for compaction if deletes make up half of this many consecutive records, or half of the
file, because every scan has to skip them.
"""
UNCACHE_AGGRESSIVENESS = 10_000
"""About how many blocks of a deleted file RocksDB looks up in vain before it stops evicting that file.

This is more than a file has, so that even a sparsely cached file is evicted completely.
"""


def build_options(cache: Cache, recovery: DBRecoveryMode, *, is_compressed: bool) -> Options:
    table = BlockBasedOptions()
    table.set_block_cache(cache)
    table.set_block_size(4 << 10)  # a read of a random key costs a block
    table.set_bloom_filter(10, False)  # merges often look for keys that are not there
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_format_version(5)

    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.create_missing_column_families(True)
    options.set_atomic_flush(True)
    options.set_wal_recovery_mode(recovery)
    options.set_db_write_buffer_size(MEMTABLE_BYTES_MAX)
    options.set_write_buffer_size(MEMTABLE_BYTES_MAX)
    options.set_max_total_wal_size(LOG_BYTES_MAX)
    options.set_memtable_whole_key_filtering(True)  # most lookups miss the memtable
    options.set_memtable_prefix_bloom_ratio(0.05)
    options.set_block_based_table_factory(table)
    options.set_compression_type(DBCompressionType.lz4() if is_compressed else DBCompressionType.none())
    options.set_target_file_size_base(8 << 20)
    options.set_max_bytes_for_level_base(16 << 20)
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX)
    options.add_compact_on_deletion_collector_factory(DELETES_WINDOW, DELETES_WINDOW // 2, 0.5)
    options.set_max_background_jobs(2)
    options.set_max_open_files(512)
    options.set_keep_log_file_num(2)  # RocksDB's own log messages, not the write-ahead log
    options.set_max_log_file_size(1 << 20)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options


def evict_blocks_of_deleted_files(family: Rdict) -> None:
    """Have RocksDB remove a file's blocks from the cache once a compaction has replaced that file.

    By default they stay until the cache is full, so steady writes would fill it even if the store is tiny.
    rocksdict 0.3.29 can set this option only on an open database.
    """
    try:
        family.set_options({"uncache_aggressiveness": str(UNCACHE_AGGRESSIVENESS)})
    except Exception as error:  # rocksdict has no exception classes, only RocksDB's status text
        # A full disk cannot take the new OPTIONS file. The store must still open and serve reads.
        if not str(error).startswith("IO error"):
            raise


# Background thread priority. A flush takes tens of milliseconds of CPU time, and a compaction up to seconds.
# If they share a core with the event loop and the writer thread, requests queue up. At a lower priority they
# take longer, but leave most of the core to requests. With a spare core, the priority has no effect.
#
# RocksDB's own ``LowerThreadPoolCPUPriority`` uses the lowest possible priority. A node that is saturated
# with reads would then hardly compact at all, and its writes would stall.

NICE_INCREMENT = 5
"""Against one busy thread, a background thread still gets a quarter of a core (see ``sched(7)``)."""
_THREAD_NAME_PREFIX = b"rocksdb:"


def lower_background_priority() -> None:
    """Make the background threads that exist now nicer than the calling thread. Open a database first.

    All databases of a process share these threads. Does nothing except on Linux, where each thread has a nice
    value of its own, or if a sandbox forbids the change.
    """
    for thread in Path("/proc/self/task").glob("*"):
        with suppress(OSError):  # also if the thread has ended
            if (thread / "comm").read_bytes().startswith(_THREAD_NAME_PREFIX):
                nice = os.getpriority(os.PRIO_PROCESS, 0) + NICE_INCREMENT
                os.setpriority(os.PRIO_PROCESS, int(thread.name), nice)
