//! Tests the scanner against a scripted server, for races that a real one cannot reproduce.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::resp::{self, Reply, ReplyLimits};
use super::scan::ScanItem;
use super::*;

const INFO: (&str, &str) = ("INFO", "+run_id:1");
/// Script actions that take the place of a reply.
const HANG_UP: &str = "hang up";
const SILENCE: &str = "silence";

fn array(words: &str) -> String {
    let strings: Vec<_> =
        words.split(' ').map(|word| format!("${}\r\n{word}", word.len())).collect();
    format!("*{}\r\n{}", strings.len(), strings.join("\r\n"))
}

fn page(cursor: u32, keys: &str) -> String {
    format!("*2\r\n+{cursor}\r\n{}", array(keys))
}

/// Scans a server that expects exactly these commands. Returns a line for each key.
async fn scan(login: &str, script: &[(&str, &str)]) -> Result<Vec<String>, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{login}{}", listener.local_addr().unwrap());
    let script = Rc::new(RefCell::new(VecDeque::from(script.to_vec())));
    let server = async {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            while let Ok(Reply::Array(words)) =
                resp::read(&mut stream, ReplyLimits::uniform(999)).await
            {
                let text = |word: &Reply| match word {
                    Reply::Text(word) => String::from_utf8_lossy(word).into_owned(),
                    other => panic!("{other:?}"),
                };
                let (expected, reply) = script.borrow_mut().pop_front().expect("no more commands");
                assert_eq!(words.iter().map(text).collect::<Vec<_>>().join(" "), expected);
                match reply {
                    HANG_UP => break,
                    SILENCE => {
                        // Skip to the client's timeout.
                        tokio::time::pause();
                        tokio::time::advance(Duration::from_secs(50)).await;
                        tokio::time::resume();
                    }
                    _ => stream.write_all(format!("{reply}\r\n").as_bytes()).await.unwrap(),
                }
            }
        }
    };
    let client = async {
        let address = RedisAddress::parse(&url, None)?;
        let source = Connection::open(address, Wire(None), Duration::from_secs(50)).await?;
        let (mut scanner, mut lines) =
            (Scanner::new(source, "0".into(), (false, true), 1 << 20), Vec::new());
        loop {
            let chunk = scanner.next().await?;
            lines.extend(chunk.items.into_iter().map(|item| match item {
                ScanItem::Copy(entry) => {
                    let value = String::from_utf8_lossy(&entry.value.bytes);
                    format!("{value} {:?}", entry.ttl.map(|(ms, _)| ms))
                }
                ScanItem::Skip(skipped) => format!("{:?} {:?}", skipped.reason, skipped.bytes),
                ScanItem::Gone => "gone".to_owned(),
            }));
            if chunk.cursor.as_deref() == Some("0") {
                return Ok(lines);
            }
        }
    };
    let lines = tokio::select! { lines = client => lines, () = server => unreachable!() };
    assert_eq!(script.borrow().front(), None, "not all commands were sent");
    lines
}

#[tokio::test]
async fn scan_handles_vanished_retyped_and_repeated_keys() {
    let script = [
        INFO,
        ("SCAN 0 COUNT 1000", &page(5, "early late changed changed")),
        ("TYPE early", "+none"),
        ("TYPE late", "+string"),
        ("TYPE changed", "+string"),
        ("STRLEN late", ":1"),
        ("STRLEN changed", ":1"),
        ("GET late", "+x"),
        ("PTTL late", ":-2"),
        ("GET changed", "-WRONGTYPE no"),
        ("PTTL changed", ":-1"),
        ("TYPE changed", "+set"),
        ("SCARD changed", ":1"),
        ("MEMORY USAGE changed SAMPLES 0", "-ERR unknown command"),
        ("SMEMBERS changed", &array("m")),
        ("PTTL changed", ":70"),
        ("SCAN 5 COUNT 1000", &page(0, "changed")),
    ];
    let set = r#"{"type":"set","value":["m"]} Some(70)"#;
    assert_eq!(scan("", &script).await.unwrap(), ["gone", "gone", set]);
}

#[tokio::test]
async fn scan_reads_sorted_sets_and_lists() {
    let script = [
        INFO,
        ("SCAN 0 COUNT 1000", &page(0, "z l")),
        ("TYPE z", "+zset"),
        ("TYPE l", "+list"),
        ("ZCARD z", ":2"),
        ("LLEN l", ":3"),
        ("MEMORY USAGE z SAMPLES 0", ":80"),
        ("MEMORY USAGE l SAMPLES 0", ":80"),
        ("ZRANGE z 0 -1 WITHSCORES", &array("a 0.10000000000000001 b inf")),
        ("PTTL z", ":-1"),
        ("LRANGE l 0 -1", &array("b a b")),
        ("PTTL l", ":70"),
    ];
    let expected = [
        r#"{"type":"zset","value":[["a",0.1],["b","inf"]]} None"#,
        r#"{"type":"list","value":["b","a","b"]} Some(70)"#,
    ];
    assert_eq!(scan("", &script).await.unwrap(), expected);
}

#[tokio::test]
async fn scan_skips_oversized_keys_without_reading_them() {
    let script = [
        INFO,
        ("SCAN 0 COUNT 1000", &page(0, "long many heavy")),
        ("TYPE long", "+string"),
        ("TYPE many", "+set"),
        ("TYPE heavy", "+hash"),
        ("STRLEN long", ":16777217"),
        ("SCARD many", ":65537"),
        ("HLEN heavy", ":2"),
        ("MEMORY USAGE many SAMPLES 100", ":4000000"),
        ("MEMORY USAGE heavy SAMPLES 0", ":900000000"),
    ];
    let sizes = [16_777_217, 4_000_000, 900_000_000].map(|size| format!("TooLarge Some({size})"));
    assert_eq!(scan("", &script).await.unwrap(), sizes);
}

#[tokio::test]
async fn scan_skips_hyperloglogs_but_not_text_that_begins_alike() {
    let script = [
        INFO,
        ("SCAN 0 COUNT 1000", &page(0, "counter text")),
        ("TYPE counter", "+string"),
        ("TYPE text", "+string"),
        ("STRLEN counter", ":18"),
        ("STRLEN text", ":18"),
        ("GET counter", "$18\r\nHYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\x7f"),
        ("PTTL counter", ":-1"),
        ("GET text", "+HYLL is not a word"),
        ("PTTL text", ":-1"),
    ];
    let expected = ["UnsupportedType Some(18)", "HYLL is not a word None"];
    assert_eq!(scan("", &script).await.unwrap(), expected);
}

#[tokio::test]
async fn scan_skips_hashes_with_field_ttls() {
    let copied = r#"{"type":"hash","value":{"a":"1","b":"2"}} None"#;
    for (reply, expected) in [
        ("*2\r\n:-1\r\n:-1", copied),
        ("-ERR unknown command 'HPTTL'", copied),
        ("*2\r\n:-1\r\n:5000", "FieldTtl Some(4)"),
        ("-NOPERM no", "Unreadable None"),
    ] {
        let script = [
            INFO,
            ("SCAN 0 COUNT 1000", &page(0, "h")),
            ("TYPE h", "+hash"),
            ("HLEN h", ":2"),
            ("MEMORY USAGE h SAMPLES 0", ":80"),
            ("HGETALL h", &array("a 1 b 2")),
            ("PTTL h", ":-1"),
            ("HPTTL h FIELDS 2 a b", reply),
        ];
        assert_eq!(scan("", &script).await.unwrap(), [expected]);
    }
}

#[tokio::test]
async fn scan_reconnects_only_to_the_same_server_process() {
    let (first, empty) = ("SCAN 0 COUNT 1000", "*2\r\n+0\r\n*0");
    let script = [INFO, (first, HANG_UP), INFO, (first, "-BUSY script"), INFO, (first, empty)];
    assert_eq!(scan("", &script).await, Ok(Vec::new()));
    let failure = scan("", &[INFO, (first, HANG_UP), ("INFO", "+run_id:2")]).await.unwrap_err();
    assert!(failure.message.contains("was restarted"), "{failure}");
    let failure = scan("", &[INFO, (first, SILENCE)]).await.unwrap_err();
    assert!(failure.message.contains("did not answer within 50s"), "{failure}");
    assert_eq!(failure.exit, Exit::Unavailable);
}

#[tokio::test]
async fn auth_error_does_not_echo_the_password() {
    let script = [("AUTH secret", "-ERR unknown command 'AUTH', with args: 'secret'")];
    let failure = scan(":secret@", &script).await.unwrap_err().to_string();
    assert!(failure.contains("rejected") && !failure.contains("secret"), "{failure}");
}

#[test]
fn mistyped_url_is_not_taken_for_a_file() {
    for url in ["redis://h", "redis:/:pw@h", "https://h/x", "me:pw@h:6379"] {
        assert!(is_url(Path::new(url)), "{url}");
    }
    for file in ["redis.csv", "dump-12:30.tsv", "a@b.json"] {
        assert!(!is_url(Path::new(file)), "{file}");
    }
}
