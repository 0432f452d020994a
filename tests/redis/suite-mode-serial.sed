# Adapts the Redis suite further, for the mode `serial`.

# These change the key from another connection without waiting until the reader is blocked.
/^    test {Blocking XREAD\(GROUP\)\?: /,/^    }/s/^ *$rd XREAD.* BLOCK 0 .*/&; wait_for_blocked_client/

# A blocked XREADGROUP that loses its stream gets the errors of Redis 7.2.
/^    test {Blocking XREADGROUP: key type changed/,/^    }/s/"\*no longer exists\*"/WRONGTYPE*/
/^    test {Blocking XREADGROUP: \(key deleted\|flushed DB\)/,/^    }/s/"\*no longer exists\*"/NOGROUP*/

# BLOCK in a script does not wait, as since Redis 7.2.
s/assert_error "\*xread\w* command is not allowed with BLOCK option from scripts" {\(.*\)}$/assert_equal {} [\1]/

# INFO does not count by error or by command, and CONFIG RESETSTAT resets nothing.
/^    test {XGROUP DESTROY should unblock/,/^    }/{/errorrstat\|cmdrstat\|total_error_replies/d}

# After XDEL a group still knows its lag, and may know how many entries it has read, where Redis gives nil.
/^    test {Consumer group lag with XDELs}/,/^    }/{
  s/\(dict get $group lag\]\) {}/\1 [llength [r XRANGE x ([dict get $group last-delivered-id] +]]/
  /entries-read\] {}/d
}

# These make up to 1,000 writes in a loop. As one transaction they wait for one sync.
/^    test {\(XADD with \(MAXLEN\|MINID\) option\|XTRIM with MAXLEN option\|XTRIM without ~\|COPY basic usage for stream}\)/,/^    }/{
  s/^        for /        r multi; for /
  /r multi; for /,/^        }/s/^        }$/&; r exec/
}
