//! Runs the commands of `docs/operate/datacenters.md` on real nodes, and compares every key.

use crate::recovery::run_sections;

const PAGE: &str = "docs/operate/datacenters.md";

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn one_of_three_sites_is_rebuilt() {
    run_sections(
        PAGE,
        &["Three sites", "Lose a site"],
        "DC=([3]=dc3 [4]=dc2 [5]=dc2); start 1 2 3 4 5
        STEP1
        fill; lose 4 5; soon says '(3 up'
        keys | diff before -
        start 4 5; soon says 'next: .*ring apply replace'; soon sees_empty 4
        STEP2
        follow_advice; kvasir status --wait
        crash 1 2 3; keys -r local_quorum --server 127.0.0.1:$((BASE+4)) | diff before -",
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn lost_witness_is_replaced() {
    run_sections(
        PAGE,
        &["Two sites and a witness"],
        "DC=([4]=dc2 [5]=dc2 [6]=dc2 [7]=witness); start 1 2 3 4 5 6 7
        STEP1
        kvasir bucket defaults | grep local_quorum
        fill; lose 7; start 7
        follow_advice; kvasir status --wait; intact
        crash 4 5 6; soon kvasir bucket set carts --mode siblings",
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn witness_added_later_lets_a_site_be_rebuilt() {
    run_sections(
        PAGE,
        &["Add a witness", "Lose a site"],
        "DC=([4]=dc2 [5]=dc2 [6]=dc2 [7]=witness); start 1 2 3 4 5 6
        kvasir init --nodes 6 --replicas dc1=3,dc2=3; fill
        start 7; soon sees_empty 7
        STEP1
        lose 4 5 6; soon says '(4 up'; grep 'DEGRADED.*dc2' status
        kvasir put carts cart/42 milk; keys | diff before -
        start 4 5 6; soon sees_empty 4
        STEP2
        follow_advice; follow_advice; kvasir status --wait
        crash 1 2 3; keys --server 127.0.0.1:$((BASE+4)) | diff before -",
    );
}
