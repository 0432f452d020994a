"""A plugin of pytest for redis-py's own tests: which of them are left out, and why. `tests/redis/run` runs the others."""

import re

import pytest

# After each reason the names of its tests without `test_`, as regular expressions between blanks.
LEFT_OUT = {
    "bitmaps and HyperLogLog are not supported": "bit.* get_set_bit pf.* pipeline_with_bitfield",
    "streams and geospatial indexes are not supported": "geo.* x.*",
    "blocking moves are not supported": "blmove brpoplpush.*",
    "atomic multi-key operations are not supported": """
        lcs lists_with_(byte|memoryview)_keys lmove msetnx rpoplpush [sz](diff|inter|union|range)store.* smove sort.*
        zaggregate_mapping_weights.z(inter|union)store.*""",
    "WATCH is limited to one key, and MONITOR is not supported": "transaction_callable unwatch watch_.*",
    "users, passwords and settings are managed in the node's configuration": """
        acl_.* auth client_kill_filter_by_user config_.* exec_error_in_pipeline_redacts_.* slowlog_.*""",
    "clients cannot inspect or control other connections": """
        client_getredir client_info client_kill.* client_list(_client_id|_iter)? client_pause.* client_reply client_setinfo.*
        client_tracking.* client_unblock client_unpause connection_error_raised_when_connection_dies""",
    "depends on Redis replication, persistence, memory internals or modules": """
        bgsave dump_.* info_with_non_utf8_errorstat lastsave latency_(history|latest|reset) lolwut memory_malloc_stats
        memory_stats.* module module_load.* object psync replicaof restore.* role sync""",
    "expects the full Redis command set": "command command_count command_getkeys.* command_list",
    "RANDOMKEY is not supported": "randomkey",
    "sharded Pub/Sub belongs to Redis Cluster": """
        .*shard.* .*ssubscribe.* .*sunsubscribe generator_handles_concurrent_mapping_changes ignore_.*_subscribe_messages""",
    "expects Redis Cluster errors": "mset_on_cluster_multiple_slots readonly_invalid_cluster_state",
}


def pytest_collection_modifyitems(items):
    for item in items:
        # A test with parameters matches with and without them.
        forms = [name.removeprefix("test_") for name in (item.originalname, item.name)]
        for reason, names in LEFT_OUT.items():
            if any(re.fullmatch(pattern, form) for pattern in names.split() for form in forms):
                item.add_marker(pytest.mark.skip(reason=reason))
