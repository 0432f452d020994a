//! Pub/Sub on one node: the protocol, rights, and slow subscribers.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use kvasir_core::access::User;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::super::reply_buffer::Out;
use super::super::session::Session;
use super::connection::connect;
use super::{Talk, port, rules, run};
use crate::pubsub::{Census, Message};
use crate::remote::Remote;

impl Talk {
    /// Goes on as another client, and returns the present one.
    fn switch(&mut self) -> Session {
        std::mem::replace(&mut self.session, Session::new(2, Remote::at("127.0.0.1:8")))
    }

    fn messages_of(&self, session: &mut Session) -> String {
        let mut out = Out::new(Arc::default());
        session.push_messages(&self.port, &mut out, usize::MAX);
        String::from_utf8_lossy(out.bytes()).replace("\r\n", " ")
    }
}

#[test]
fn a_subscriber_may_send_other_commands_only_in_resp3() {
    run(async {
        let mut talk = Talk::new(None);
        talk.says(&[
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
fn messages_and_channels_stay_within_the_databases_that_a_user_may_read() {
    run(async {
        let mut talk = Talk::new(Some(rules("s", User::default())));
        talk.says(&[
            ("SUBSCRIBE a", "-NOAUTH"),
            ("PUBLISH a 1", "-NOAUTH"),
            ("AUTH kv1.shop.s; SELECT 2; SUBSCRIBE a", "+OK\r\n+OK\r\n-NOPERM"),
            ("SELECT 1; PUBLISH a 1", "+OK\r\n-NOPERM"),
            ("SUBSCRIBE a", "*3"),
        ])
        .await;
        let mut shop = talk.switch();
        talk.says(&[("AUTH kv1.log.s; PUBSUB CHANNELS", "+OK\r\n-NOPERM"), ("PUBLISH a 1", ":1")])
            .await;
        assert_eq!(talk.messages_of(&mut shop), "*3 $7 message $1 a $1 1 ");
        let secret = Message { database: 2, channel: "a".into(), payload: "secret".into() };
        assert_eq!(talk.port.pubsub.publish(&secret).await.unwrap().count().await, 0);
        let census = |databases| talk.port.pubsub.count(Census::Matching("*".into()), databases);
        assert_eq!((census(0b01).await.len(), census(0b10).await.len()), (0, 1));
        talk.says(&[("PUBLISH a 2", ":1")]).await;
        talk.port.access.proofs().replace_rules(rules("new", User::default()));
        assert!(
            talk.messages_of(&mut shop).starts_with("-NOPERM")
                && shop.ends
                && shop.subscriber.is_none()
        );
    });
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected() {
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
