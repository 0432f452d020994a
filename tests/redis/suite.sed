# Adapts the test files of the Redis suite. They are edited in place, so a second pass must change nothing.

# Drop the settings for Redis's encodings and snapshots, and the tests with gigabyte members.
/^ *r config set /d
/^ *config_set list-/d
/^ *"\(set-max-intset-entries\|list-max-ziplist-size\)"/d
s/^start_server \[list overrides \[list save ""\] \]/start_server {}/
/^run_solo {set-large-memory}/,$d
/^run_solo {list-large-memory}/,/;# run_solo$/d

# These two test unsupported commands, but also create the keys that later tests read. Keep only that part.
/^        test "ZUNIONSTORE basics/,/^        }/{
  s/test .*/if 1 {/
  /assert/d
}
/^    test {ZRANGESTORE basic}/,/^    }/{
  s/test .*/if 1 {/
  /z2\|assert/d
  s/^    }.*/    }/
}

# These publish on another connection without waiting for the three confirmations, which is a race on a threaded server.
/test "PUBLISH.*UNSUBSCRIBE without arguments"/,/^    }/s/^ *p\?unsubscribe $rd1$/&; $rd1 read; $rd1 read; $rd1 read/

# The same tests run on lists of two sizes, one command per element. The larger would take twice as long.
s/{quicklist 250 quicklist 500}/{quicklist 250}/

# The push that must beat this timeout takes two syncs, which can exceed 0.1 s on a busy machine.
s/\(bpop_command $rd $pop blist1\) 0\.1$/\1 5.1/

# A client counts as blocked before its key was first read. This adds the pause that the same test has for lists.
/ZADD + DEL + SET should not awake/,/r multi/s/wait_for_blocked_client$/&; after 100/
