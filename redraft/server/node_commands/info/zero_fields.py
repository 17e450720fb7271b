"""The INFO fields that are always 0, because what they count doesn't exist here or isn't measured.

They are included because the templates of monitoring systems report an error for a missing field.
"""

from __future__ import annotations

from typing import Final

ZERO_FIELDS: Final = {
    "memory": """
        allocator_allocated allocator_active allocator_resident allocator_frag_ratio allocator_frag_bytes
        allocator_rss_ratio allocator_rss_bytes rss_overhead_ratio rss_overhead_bytes
        used_memory_vm_functions mem_replication_backlog
        mem_total_replication_buffers mem_clients_slaves mem_aof_buffer
        lazyfreed_objects
    """,
    "persistence": """
        async_loading current_cow_peak current_cow_size current_cow_size_age current_fork_perc
        current_save_keys_processed current_save_keys_total rdb_last_cow_size
        rdb_last_load_keys_expired rdb_last_load_keys_loaded aof_rewrite_scheduled
        aof_rewrites_consecutive_failures aof_last_cow_size aof_base_size aof_pending_rewrite
        aof_buffer_length aof_rewrite_buffer_length aof_pending_bio_fsync aof_delayed_fsync
        module_fork_in_progress module_fork_last_cow_size
    """,
    "stats": """
        total_net_repl_input_bytes total_net_repl_output_bytes instantaneous_input_repl_kbps
        instantaneous_output_repl_kbps sync_full sync_partial_ok sync_partial_err expired_stale_perc
        expired_time_cap_reached_count expire_cycle_cpu_milliseconds total_eviction_exceeded_time
        current_eviction_exceeded_time latest_fork_usec total_forks migrate_cached_sockets
        slave_expires_tracked_keys active_defrag_hits active_defrag_misses active_defrag_key_hits
        active_defrag_key_misses total_active_defrag_time current_active_defrag_time
        unexpected_error_replies dump_payload_sanitizations total_reads_processed total_writes_processed
        io_threaded_reads_processed io_threaded_writes_processed reply_buffer_shrinks reply_buffer_expands
        eventloop_cycles eventloop_duration_sum eventloop_duration_cmd_sum
        instantaneous_eventloop_cycles_per_sec instantaneous_eventloop_duration_usec
    """,
    "replication": """
        repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen
    """,
}
