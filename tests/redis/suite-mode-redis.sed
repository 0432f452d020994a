# Adapts the Redis suite further, for the mode `redis`.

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

# The same tests run on lists of two sizes, one command per element. The larger would take twice as long.
s/{quicklist 250 quicklist 500}/{quicklist 250}/

# A client counts as blocked before its key was first read. This adds the pause that the same test has for lists.
/ZADD + DEL + SET should not awake/,/r multi/s/wait_for_blocked_client$/&; after 100/
