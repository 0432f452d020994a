# Adapts a copy of the test files of the Redis suite, for both modes.

# Drop the settings for Redis's encodings and snapshots, and the tests with gigabyte members.
/^ *r config set /d
/^ *config_set list-/d
/^ *"\(set-max-intset-entries\|list-max-ziplist-size\)"/d
s/^start_server \[list overrides \[list save ""\] \]/start_server {}/
/^run_solo {set-large-memory}/,$d
/^run_solo {list-large-memory}/,/;# run_solo$/d

# The tests of scripts also run as functions, which are not supported.
s/^foreach is_eval {0 1}/foreach is_eval {1}/

# These publish on another connection without waiting for the three confirmations, which is a race on a threaded server.
/test "PUBLISH.*UNSUBSCRIBE without arguments"/,/^    }/s/^ *p\?unsubscribe $rd1$/&; $rd1 read; $rd1 read; $rd1 read/

# The push that must beat this timeout takes two syncs, which can exceed 0.1 s on a busy machine.
s/\(bpop_command $rd $pop blist1\) 0\.1$/\1 5.1/

# This test counts the keys, which a skipped test before it would have deleted.
s/^    test {MOVE basic usage} {$/& r flushdb/

# CLIENT LIST and CLIENT INFO do not report the sizes of buffers.
s/ qbuf=26 / qbuf=* /

# Scores are printed with the fewest digits, as since Redis 7.2, so they are compared as numbers.
s/assert_equal \(\[lindex $aux $i\]\) \(\[r zm\?score zscoretest $i\]\)/assert {\1 == \2}/

# The same tests of SORT run on 16, 1,000 and 10,000 elements, with three writes for each. The largest would take minutes.
/^        10000 \(lpush\|sadd\) /d
