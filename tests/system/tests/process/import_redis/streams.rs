//! Streams arrive with their groups, consumers and pending entries.

use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::run;
use serde_json::json;

use super::{RedisServer, cluster, command, parse_command, run_and_assert_exit};

/// Removes what depends on the encoding, or on the version of Redis, from a reply of `XINFO`.
fn comparable(reply: Reply) -> Reply {
    let Reply::Array(items) = reply else { return reply };
    let is_dropped = |name: &Reply| {
        let names = ["radix-tree-keys", "radix-tree-nodes", "lag", "active-time"];
        names.iter().any(|dropped| *name == Reply::Bytes((*dropped).into()))
    };
    let kept = items.chunks(2).filter(|pair| !is_dropped(&pair[0])).flatten();
    Reply::Array(kept.cloned().map(comparable).collect())
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn streams_are_copied_whole_into_the_mode_serial_and_skipped_otherwise() {
    run(async {
        let (redis, (cluster, kvasir)) =
            (RedisServer::start("").await, cluster(&["redis.serial_by_default=true"]).await);
        let add = |ms: u32| command(&format!("XADD jobs {ms} f"), &[&ms.to_le_bytes()]);
        let mut commands = Vec::from_iter((1..=5_000).map(add));
        let lines = "XGROUP CREATE jobs g 0,XGROUP CREATE jobs idle $,XGROUP CREATECONSUMER jobs g new,\
            XREADGROUP GROUP g a COUNT 900 STREAMS jobs >,XREADGROUP GROUP g b COUNT 9 STREAMS jobs >,\
            XACK jobs g 2,XCLAIM jobs g b 0 3 RETRYCOUNT 7,XDEL jobs 4 5000,XTRIM jobs MINID 3,\
            EXPIRE jobs 9000,XGROUP CREATE empty g 7 MKSTREAM";
        commands.extend(lines.split(',').map(parse_command));
        redis.endpoint.pipeline(&commands).await;
        let import =
            |options: &str| redis.import(&cluster.urls(0), &format!("redis://HOST{options}"));
        let report = run_and_assert_exit(&mut import(" --bucket redis-1"), 7, "2 of 2 keys");
        assert!(
            report["skipped_keys"][0]["detail"].to_string().contains("mode serial"),
            "{report}"
        );

        kvasir.query("SET created 1").await;
        let small = " --overwrite --collection-max-bytes 200KiB";
        let report = run_and_assert_exit(&mut import(small), 7, "1 of 2 keys");
        assert_eq!(report["skipped_keys"][0]["reason"], json!("too_large"));
        run_and_assert_exit(&mut import(" --overwrite"), 0, "");
        for key in ["jobs", "empty"] {
            let read = format!("XINFO STREAM {key} FULL COUNT 0");
            let (expected, found) = tokio::join!(redis.endpoint.query(&read), kvasir.query(&read));
            assert_eq!(comparable(found), comparable(expected));
        }
        assert!(matches!(kvasir.query("TTL jobs").await, Reply::Number(8_000..)));
        let next = "XREADGROUP GROUP g b COUNT 2 STREAMS jobs >";
        assert_eq!(kvasir.query(next).await, redis.endpoint.query(next).await);
    });
}
