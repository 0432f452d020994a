//! What `SLOWLOG` shows to whom.

use super::*;
use crate::config::{self, SlowLogConfig};
use crate::diagnosis::slow_log::SlowLog;
use crate::edge::stats::RequestStats;

#[test]
fn slow_log_shows_only_readable_keys_and_no_values_or_tokens() {
    run(async {
        let mut client = TestClient::new(Some(rules("s", User::default())));
        let log = SlowLog::new(SlowLogConfig {
            threshold: config::Duration(Duration::ZERO),
            entries: 99,
        });
        client.port.stats = Arc::new(RedisStats::new(Arc::new(RequestStats::new(log)), 0));
        client.expect_replies(&[("SLOWLOG GET", NOAUTH)]).await;
        client.send("AUTH kv1.shop.s; SET own secret; SET secret; ECHO secret; secret").await;
        client.send("EVAL return('secret') 0 secret; SELECT 2; GET foreign; SELECT 0").await;
        let shown = client.send("SLOWLOG GET -1").await;
        assert!(shown.contains("SET\r\n$3\r\nown\r\n") && shown.contains("127.0.0.1:7"), "{shown}");
        assert!(!["secret", "kv1", "foreign"].iter().any(|word| shown.contains(word)), "{shown}");
        client
            .expect_replies(&[
                ("SLOWLOG GET 3", "*3\r\n*6\r\n"),
                ("SLOWLOG GET -2", "-ERR count"),
                ("SLOWLOG RESET", "-NOPERM"),
                ("AUTH kv1.log.s; SLOWLOG GET; SLOWLOG LEN", "+OK\r\n*0\r\n:0"),
            ])
            .await;
    });
}
