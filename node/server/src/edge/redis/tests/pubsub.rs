//! Pub/Sub on one node: the protocol, rights, and slow subscribers.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use kvasir_core::access::User;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::super::reply_buffer::ReplyBuffer;
use super::super::session::Session;
use super::connection::connect;
use super::{TestClient, port, rules, run};
use crate::pubsub::{Message, TopicSelector};
use crate::remote::RemoteClient;

impl TestClient {
    /// Switches to a new session and returns the previous one.
    fn switch_session(&mut self) -> Session {
        std::mem::replace(
            &mut self.session,
            Session::new(&self.port, RemoteClient::new("127.0.0.1:8")),
        )
    }

    fn messages_of(&self, session: &mut Session) -> String {
        let mut out = ReplyBuffer::new(Arc::default());
        session.push_messages(&self.port, &mut out, usize::MAX);
        String::from_utf8_lossy(out.bytes()).replace("\r\n", " ")
    }
}

#[test]
fn subscriber_may_send_other_commands_only_in_resp3() {
    run(async {
        let mut client = TestClient::new(None);
        client.expect_replies(&[
            ("MULTI; SUBSCRIBE a; EXEC", "+OK\r\n-ERR Command not allowed inside a transaction\r\n-EXECABORT"),
            ("SUBSCRIBE a", "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1"),
            ("GET a", "-ERR Can't execute 'get'"),
            ("PING", "*2\r\n$4\r\npong\r\n$0"),
            ("RESET; PUBLISH a 1; GET a", "+RESET\r\n:0\r\n$-1"),
            ("HELLO 3", "%7"),
            ("PSUBSCRIBE a*", ">3\r\n$10\r\npsubscribe"),
            ("PUBLISH ab 1; GET a; PUBLISH b 2; PING", ":1\r\n_\r\n:0\r\n+PONG"),
            ("PUNSUBSCRIBE", ">4\r\n$8\r\npmessage\r\n$2\r\na*\r\n$2\r\nab\r\n$1\r\n1\r\n>3\r\n$12\r\npunsubscribe"),
        ])
        .await;
    });
}

#[test]
fn pubsub_is_limited_to_readable_databases() {
    run(async {
        let mut client = TestClient::new(Some(rules("s", User::default())));
        client
            .expect_replies(&[
                ("SUBSCRIBE a", "-NOAUTH"),
                ("PUBLISH a 1", "-NOAUTH"),
                ("AUTH kv1.shop.s; SELECT 2; SUBSCRIBE a", "+OK\r\n+OK\r\n-NOPERM"),
                ("SELECT 1; PUBLISH a 1", "+OK\r\n-NOPERM"),
                ("SUBSCRIBE a", "*3"),
            ])
            .await;
        let mut shop = client.switch_session();
        client
            .expect_replies(&[
                ("AUTH kv1.log.s; PUBSUB CHANNELS", "+OK\r\n-NOPERM"),
                ("PUBLISH a 1", ":1"),
            ])
            .await;
        assert_eq!(client.messages_of(&mut shop), "*3 $7 message $1 a $1 1 ");
        let secret = Message { database: 2, channel: "a".into(), payload: "secret".into() };
        assert_eq!(client.port.pubsub.publish(&secret).await.unwrap().count().await, 0);
        let channels =
            |databases| client.port.pubsub.count(TopicSelector::Matching("*".into()), databases);
        assert_eq!((channels(0b01).await.len(), channels(0b10).await.len()), (0, 1));
        client.expect_replies(&[("PUBLISH a 2", ":1")]).await;
        client.port.access.authenticator().replace_rules(rules("new", User::default()));
        assert!(
            client.messages_of(&mut shop).starts_with("-NOPERM")
                && shop.should_close
                && shop.subscriber.is_none()
        );
    });
}

#[test]
fn stalled_subscriber_is_disconnected() {
    run(async {
        let port = Rc::new(port(None));
        let (mut client, served) = connect(port.clone());
        client.write_all(b"SUBSCRIBE a\r\n").await.unwrap();
        client.read_exact(&mut [0; 30]).await.unwrap();
        let message = Message { database: 0, channel: "a".into(), payload: vec![0; 10_000].into() };
        let mut received = 0;
        for _ in 0..200 {
            received += port.pubsub.publish(&message).await.unwrap().count().await;
            tokio::task::yield_now().await;
        }
        assert!((100..120).contains(&received), "{received}");
        assert!(served.await.unwrap().unwrap_err().contains("redis.subscriber_max_bytes"));
        let stats = &port.stats.pubsub;
        assert_eq!(
            [&stats.subscribers, &stats.channels, &stats.waiting_bytes].map(|n| n.load(Relaxed)),
            [0; 3]
        );
    });
}
