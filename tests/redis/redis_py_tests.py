"""A plugin of pytest for redis-py's own tests: which of them are left out, and why. `suites.sh` runs the others."""

import re

import pytest

# After each reason the names of its tests without `test_`, as regular expressions between blanks.
LEFT_OUT = {
    "HyperLogLog is not supported": "pf.*",
    "geospatial indexes are not supported": "geo.*",
    "expects a negative lag, and a group's lag is always exact": "xgroup_setid",
    "MONITOR is not supported": "watch_exec_no_unwatch watch_reset_unwatch",
    "a key cannot be empty": "zrangestore_empty_destination",
    "connects to the default port instead of the given server": "client_setinfo.*",
    "users, passwords and settings are managed in the node's configuration": """
        acl_.* auth client_kill_filter_by_user config_.* exec_error_in_pipeline_redacts_.* slowlog_.*""",
    "CLIENT PAUSE, REPLY and TRACKING are not supported": """
        client_getredir client_pause.* client_reply client_tracking.* client_unpause""",
    "depends on Redis replication, persistence, memory internals or modules": """
        bgsave dump_.* info_with_non_utf8_errorstat lastsave latency_(history|latest|reset) lolwut memory_malloc_stats
        memory_stats.* module module_load.* object psync replicaof restore.* sync""",
    "expects the full Redis command set": "command command_count command_getkeys.* command_list",
    "sharded Pub/Sub belongs to Redis Cluster": """
        .*shard.* .*ssubscribe.* .*sunsubscribe generator_handles_concurrent_mapping_changes ignore_.*_subscribe_messages""",
    "expects Redis Cluster errors": "eval_crossslot mset_on_cluster_multiple_slots readonly_invalid_cluster_state",
}
ALSO_IN_MODE_REDIS = {
    "the mode redis has no streams": "x.*",
    "the mode redis has no bitmaps": "bit.* get_set_bit pipeline_with_bitfield",
    "the mode redis has no blocking moves": "blmove brpoplpush.*",
    "the mode redis has no atomic multi-key operations": """
        lcs lists_with_(byte|memoryview)_keys lmove msetnx rpoplpush [sz](diff|inter|union|range)store.* smove sort.*
        zaggregate_mapping_weights.z(inter|union)store.*""",
    "the mode redis limits WATCH to one key": "transaction_callable unwatch watch_.*",
}


def pytest_addoption(parser):
    parser.addoption("--kvasir-mode", choices=["redis", "serial"], required=True, help="the mode of the databases")


def pytest_collection_modifyitems(config, items):
    left_out = LEFT_OUT | (ALSO_IN_MODE_REDIS if config.getoption("kvasir_mode") == "redis" else {})
    for item in items:
        # A test with parameters matches with and without them.
        forms = [name.removeprefix("test_") for name in (item.originalname, item.name)]
        for reason, names in left_out.items():
            if any(re.fullmatch(pattern, form) for pattern in names.split() for form in forms):
                item.add_marker(pytest.mark.skip(reason=reason))
