//! Follows the advice that nodes and commands print, word for word.

use crate::recovery::NODES;
use crate::setup::run;

/// `flip FILE OFFSET` inverts one bit. `advised FILE` prints the first command that FILE quotes.
const HELPERS: &str = r#"
halt() { kill ${pid[$1]}; wait ${pid[$1]}; }
flip() {
  byte=$(od -An -tu1 -j$2 -N1 $1)
  printf "\\$(printf %o $((byte ^ 4)))" | dd of=$1 bs=1 seek=$2 conv=notrunc status=none
}
does_not_start() { start $1; code=0; wait ${pid[$1]} || code=$?; [ $code = 65 ]; }
advised() { grep -oP '`\Kkvasir (recover|ring apply)[^`]*' $1 | head -1; }
"#;

#[test]
fn node_with_a_corrupted_small_file_comes_back() {
    run(&format!(
        r#"{NODES}{HELPERS} start 1 2 3; kvasir init --nodes 3; fill; halt 3
        flip data-3/marks 30; does_not_start 3
        $(advised log-3) | grep 'quarantined: .*marks'
        start 3; kvasir status --wait --admin 127.0.0.1:$((BASE+203)); intact; halt 3
        for file in generation member; do
          flip data-3/$file 30; does_not_start 3
          grep "$file: corrupted.*try: move the contents" log-3
          fails "$file: corrupted" kvasir recover --quarantine data-3
        done
        mkdir aside; mv data-3/* aside; start 3; follow_advice; kvasir status --wait; intact"#
    ));
}

#[test]
fn emptied_node_that_was_given_up_joins() {
    run(&format!(
        r#"{NODES}{HELPERS} start 1 2 3; kvasir init --nodes 3; fill; crash 2 3; soon says '(1 up'
        kvasir ring recover --lost machine-2,machine-3 --accept-loss --yes
        rm -r data-2; start 2; soon grep 'kvasir ring apply' log-2
        advised log-2 | grep 'apply join'
        kvasir status --wait; $(advised log-2) --yes
        start 3; soon grep 'recovered without' log-3; lose 3
        (sleep 1; kvasir ring apply join machine-3 --yes) & joining=$!
        sleep 2; start 3; wait $joining; keys | diff before -"#
    ));
}

#[test]
fn backup_of_the_only_replica_names_its_corruption() {
    run(&format!(
        r#"{NODES}{HELPERS} start 1; kvasir init --nodes 1 --replicas 1; fill; halt 1
        flip data-1/store/tables/*.table 5000; start 1; soon says 'nodes 1 (1 up'
        kvasir backup create nightly -r one --timeout 5s >out 2>&1 || true
        grep 'corrupted file' out; halt 1
        $(advised out | sed s/DIR/data-1/)
        kvasir recover --quarantine --accept-loss data-1
        start 1; kvasir status --wait; kvasir backup create nightly -r one"#
    ));
}
