//! End-to-end imports against fake servers, with node failures, rejected lines and resuming.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use clap::Parser;
use kvasir_core::id::ClusterId;
use kvasir_core::ring::BucketSettings;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    import: Import,
}

/// A server that stores PUT bodies. It can die after a number of requests, and reject one key.
#[derive(Default)]
struct FakeServer {
    stored: Rc<RefCell<BTreeMap<String, String>>>,
    requests: Cell<u32>,
    dies_after: Cell<Option<u32>>,
    rejected_key: RefCell<Option<String>>,
    /// The number of writes after which the cluster gives up its replicas, and with them all keys.
    loses_after: Cell<Option<u32>>,
    losses: Cell<u64>,
    cluster: Cell<u8>,
    /// The cluster time.
    time_ms: Cell<u64>,
}

impl FakeServer {
    async fn serve(self: Rc<Self>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::task::spawn_local(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::task::spawn_local(self.clone().serve_connection(stream));
            }
        });
        url
    }

    fn bucket_list(&self) -> String {
        let (id, losses) = (ClusterId::from_bytes([self.cluster.get(); 16]), self.losses.get());
        let body = serde_json::json!({
            "epoch": 1 + losses, "lossEpoch": (losses > 0).then_some(1 + losses), "buckets": {},
            "cluster": {"id": id, "name": "c"}, "defaults": BucketSettings::default(),
        });
        let body = body.to_string();
        let date = kvasir_core::date::http_date(self.time_ms.get());
        format!("HTTP/1.1 200 X\r\ndate: {date}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    async fn serve_connection(self: Rc<Self>, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        loop {
            let (mut target, mut length, mut line) = (String::new(), 0, String::new());
            loop {
                line.clear();
                if stream.read_line(&mut line).await.unwrap_or(0) == 0 {
                    return;
                }
                let text = line.trim();
                if text.is_empty() {
                    break;
                }
                if target.is_empty() {
                    target = text.split(' ').nth(1).unwrap().split('?').next().unwrap().to_owned();
                }
                if let Some(number) = text.to_lowercase().strip_prefix("content-length:") {
                    length = number.trim().parse().unwrap();
                }
            }
            let mut body = vec![0; length];
            stream.read_exact(&mut body).await.unwrap();
            if target == "/v1/buckets" {
                stream.write_all(self.bucket_list().as_bytes()).await.unwrap();
                continue;
            }
            if self.loses_after.get() == Some(self.requests.get()) {
                self.losses.set(self.losses.get() + 1);
                self.stored.borrow_mut().clear();
            }
            self.requests.set(self.requests.get() + 1);
            if self.dies_after.get().is_some_and(|after| self.requests.get() > after) {
                return;
            }
            let refused =
                self.rejected_key.borrow().as_deref().is_some_and(|key| target.ends_with(key));
            let response: &[u8] = if refused {
                b"HTTP/1.1 413 X\r\ncontent-length: 0\r\n\r\n"
            } else {
                let value = String::from_utf8(body).unwrap();
                self.stored.borrow_mut().insert(target, value);
                b"HTTP/1.1 204 X\r\n\r\n"
            };
            stream.write_all(response).await.unwrap();
        }
    }
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}

/// Writes a file of 500 words, with their line numbers as values.
fn words(dir: &tempfile::TempDir) -> PathBuf {
    let path = dir.path().join("words");
    let text: String = (1..=500).map(|line| format!("word-{line}\t{line}\n")).collect();
    std::fs::write(&path, text).unwrap();
    path
}

async fn start(
    file: &std::path::Path,
    servers: &str,
    extra_args: &[&str],
) -> Result<Exit, Failure> {
    let line = ["import", file.to_str().unwrap(), "--server", servers];
    let command = CommandLine::try_parse_from(line.iter().chain(extra_args)).unwrap();
    import(&command.import).await
}

fn assert_complete(stored: &RefCell<BTreeMap<String, String>>) {
    let stored = stored.borrow();
    assert_eq!(stored.len(), 500);
    for line in 1..=500 {
        let key = format!("/v1/kv/default/word-{line}");
        assert_eq!(stored.get(&key), Some(&line.to_string()), "{key}");
    }
}

#[test]
fn import_stores_every_line_when_a_server_dies() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let file = words(&dir);
        let (good, bad) = (Rc::new(FakeServer::default()), Rc::new(FakeServer::default()));
        bad.dies_after.set(Some(100));
        let shared = good.stored.clone();
        let bad = Rc::new(FakeServer { stored: shared.clone(), ..Rc::into_inner(bad).unwrap() });
        let servers = [good.clone().serve().await, bad.clone().serve().await].join(",");
        assert_eq!(start(&file, &servers, &[]).await, Ok(Exit::Ok));
        assert!(bad.requests.get() > 100, "the dead server was used: {}", bad.requests.get());
        assert_complete(&shared);
        assert!(!state::default_path(&file).exists());
    });
}

#[test]
fn import_reports_rejected_line_and_resumes_there() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let file = words(&dir);
        let server = Rc::new(FakeServer::default());
        *server.rejected_key.borrow_mut() = Some("word-300".into());
        let url = server.clone().serve().await;
        let failure = start(&file, &url, &["--concurrency", "8"]).await.unwrap_err();
        assert_eq!(failure.exit, Exit::Error);
        assert!(failure.message.contains("line 300: "), "{failure}");
        let state = ImportState::load(&state::default_path(&file)).unwrap().unwrap();
        assert_eq!((state.place.lines, state.place.pairs), (299, 299));
        let swapped = start(&file, &url, &["--columns", "2,1"]).await.unwrap_err();
        assert!(swapped.message.contains("the previous run had no --format"), "{swapped}");
        // Once the cause is fixed, only the remaining lines are sent.
        *server.rejected_key.borrow_mut() = None;
        server.requests.set(0);
        assert_eq!(start(&file, &url, &[]).await, Ok(Exit::Ok));
        assert_eq!(server.requests.get(), 201);
        assert_complete(&server.stored);
        assert!(!state::default_path(&file).exists());
    });
}

#[test]
fn state_file_of_0_9_resumes_after_the_same_record() {
    // The title, the header, a record of two lines and a blank line count as four records.
    let text = "Fruit\r\nkey,value\r\na,\"1\n2\"\r\n\r\nb,2\r\nc,3\r\n";
    let state = r#"{"format": 1, "bucket": "default", "form": "csv", "length": 39,
        "beginning": "c6d31513d1129c8508020d0eaf1de5b6d82e8ab7cfef72fe336ac6ca52288485",
        "before": "5508dbdad39c360774ebde10bb3aea14d97a25b494a5f68106ceee1dff629724",
        "place": {"lines": 4, "bytes": 29, "pairs": 1}}"#;
    run(async {
        let (dir, server) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
        let (file, url) = (dir.path().join("fruit"), server.clone().serve().await);
        std::fs::write(&file, text).unwrap();
        std::fs::write(state::default_path(&file), state.replace("\"csv\"", "null")).unwrap();
        assert!(start(&file, &url, &[]).await.unwrap_err().hint.contains("--restart"));
        std::fs::write(state::default_path(&file), state).unwrap();
        assert_eq!(start(&file, &url, &[]).await, Ok(Exit::Ok));
        assert_eq!(Vec::from_iter(server.stored.take().into_values()), ["2", "3"]);
    });
}

#[test]
fn import_skips_only_values_that_have_expired_by_the_cluster_time() {
    // This machine's clock is far ahead of the first cluster, and far behind the second.
    for time_ms in [1_000_000_000_000, 9_000_000_000_000] {
        run(async {
            let (dir, server) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
            server.time_ms.set(time_ms);
            let (file, url) = (dir.path().join("keys.ndjson"), server.clone().serve().await);
            let line = |key, at| format!(r#"{{"key":"{key}","value":"v","expires_ms":{at}}}"#);
            let lines = [line("dead", time_ms), line("live", time_ms + 600_000)];
            std::fs::write(&file, lines.join("\n")).unwrap();
            assert_eq!(start(&file, &url, &[]).await, Ok(Exit::Ok));
            assert_eq!(Vec::from_iter(server.stored.take().into_keys()), ["/v1/kv/default/live"]);
        });
    }
}

#[test]
fn import_reports_malformed_line_before_storing_anything() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("words");
        std::fs::write(&file, "a\t1\n\nb\t2\nno tab\nc\t3\n").unwrap();
        let server = Rc::new(FakeServer::default());
        let url = server.clone().serve().await;
        let failure = start(&file, &url, &[]).await.unwrap_err();
        assert!(failure.message.contains("words, line 4: there is no tab"), "{failure}");
        assert_eq!(server.requests.get(), 0);
    });
}

#[test]
fn duplicate_key_keeps_last_line_after_resume() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("words");
        std::fs::write(&file, "a\t1\nb\t1\nstop\t1\na\t2\nc\t1\na\t3\nb\t2\n").unwrap();
        let server = Rc::new(FakeServer::default());
        *server.rejected_key.borrow_mut() = Some("stop".into());
        let url = server.clone().serve().await;
        assert!(start(&file, &url, &["--concurrency", "1"]).await.is_err());
        *server.rejected_key.borrow_mut() = None;
        assert_eq!(start(&file, &url, &[]).await, Ok(Exit::Ok));
        let stored = server.stored.borrow();
        let values: Vec<&str> = stored.values().map(String::as_str).collect();
        assert_eq!(values, ["3", "2", "1", "1"], "{stored:?}");
        // One rejected attempt, then one request for each key.
        assert_eq!(server.requests.get(), 1 + 4);
    });
}

#[test]
fn import_reads_common_encodings_and_gzip() {
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2], bom: &[u8]| {
        [bom.to_vec(), text.encode_utf16().flat_map(bytes).collect()].concat()
    };
    let plain = "key,value\r\ncaf\u{e9},1\r\n";
    let latin = b"key,value\r\ncaf\xe9,1\r\n".to_vec();
    let cases: [(Vec<u8>, &[&str]); 8] = [
        (plain.into(), &[]),
        ([b"\xef\xbb\xbf", plain.as_bytes()].concat(), &[]),
        (utf16(plain, u16::to_le_bytes, b"\xff\xfe"), &[]),
        (utf16(plain, u16::to_be_bytes, b"\xfe\xff"), &[]),
        (utf16(plain, u16::to_le_bytes, b""), &["--encoding", "utf-16le"]),
        (gzip(plain.as_bytes()), &[]),
        (gzip(&utf16(plain, u16::to_le_bytes, b"\xff\xfe")), &[]),
        (latin.clone(), &["--encoding", "windows-1252"]),
    ];
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        for (number, (bytes, options)) in cases.into_iter().enumerate() {
            std::fs::write(&file, bytes).unwrap();
            let server = Rc::new(FakeServer::default());
            let url = server.clone().serve().await;
            assert_eq!(start(&file, &url, options).await, Ok(Exit::Ok), "{number}");
            let stored = server.stored.borrow().clone();
            let expected = ("/v1/kv/default/caf%C3%A9".to_owned(), "1".to_owned());
            assert_eq!(stored.into_iter().collect::<Vec<_>>(), [expected], "{number}");
        }
        let refused: [(Vec<u8>, &str, &str); 7] = [
            (b"Schl\xfcssel;Wert\na;1\n".to_vec(), "first line is not UTF-8", "--encoding"),
            (latin, "line 2: invalid UTF-8 byte 0xe9", "--encoding"),
            (utf16(plain, u16::to_le_bytes, b""), "is not CSV, TSV or JSON", "--encoding utf-16le"),
            (utf16("a\t1\n", u16::to_be_bytes, b""), "is not CSV, TSV or JSON", "utf-16be"),
            (
                b"\xff\xfea\0\t\0x\0\n\0b\0\t\0\0\xd8\n\0".to_vec(),
                "line 2: invalid UTF-16LE",
                "--encoding",
            ),
            (b"PK\x03\x04....".to_vec(), "is not CSV, TSV or JSON", "save a spreadsheet as CSV"),
            (gzip(plain.as_bytes())[..20].to_vec(), "cannot be read", "check the file"),
        ];
        for (bytes, message, hint) in refused {
            std::fs::write(&file, bytes).unwrap();
            let server = Rc::new(FakeServer::default());
            let url = server.clone().serve().await;
            let failure = start(&file, &url, &[]).await.unwrap_err();
            assert!(failure.message.contains(message) && failure.hint.contains(hint), "{failure}");
            assert_eq!(server.requests.get(), 0);
        }
    });
}

#[test]
fn options_decide_about_quotes_and_carriage_returns() {
    let ditto = "key\tvalue\tnote\na\t\"1\"\t\"\nb\t2\t\"\n";
    let cases: [(_, _, Result<&[&str], _>); 19] = [
        ("id\ttitle\na\t\"x\"\nb\t\"y\" z\n", "--columns id,title", Ok(&["\"x\"", "\"y\" z"])),
        ("id\ttitle\na\t\"x\nb\ty\"\n", "--columns id,title", Err("line 2: ambiguous quotes")),
        ("key\tvalue\tnote\na\t\"x, y\"\tn\n", "", Ok(&["x, y"])),
        (ditto, "", Err("line 2: ambiguous quotes")),
        (ditto, "--format tsv", Ok(&["\"1\"", "2"])),
        (ditto, "--format csv", Ok(&["1"])),
        ("\"x\" y\ta\tn\n", "--format tsv --columns 2,1", Ok(&["\"x\" y"])),
        ("a\tx\nb\ty\tnote\n", "--columns 1,2", Ok(&["x", "y"])),
        ("alpha,beta\na,x\n", "", Err("could be a header or data")),
        ("alpha,beta\na,x\n", "--columns alpha,beta", Ok(&["x"])),
        ("alpha,beta\na,x\n", "--columns 1,2", Ok(&["x", "beta"])),
        ("alpha,beta\na,x\n", "--format tsv --separator ,", Err("could be a header or data")),
        ("de,en\nHaus,house\nDE,EN\n", "--columns de,en", Err("line 3: it looks like the header")),
        ("n\tp\na\t1\n\"n\"\t\"p\"\n", "--columns n,p", Err("line 3: it looks like the header")),
        ("code,CODE\nde,DE\n", "--columns code,CODE", Ok(&["DE"])),
        ("a\t1\nb\t2\r\n", "--format tsv", Ok(&["1", "2\r"])),
        ("a\t1\r\nb\t2\r\n", "--format tsv", Ok(&["1", "2"])),
        ("a\t1\nb\t2\r\n", "--encoding bytes", Ok(&["1", "2\r"])),
        ("key,value\na,1\r\n", "--encoding bytes", Ok(&["1"])),
    ];
    run(async {
        let (dir, server) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
        let (file, url) = (dir.path().join("file"), server.clone().serve().await);
        for (text, options, expected) in cases {
            std::fs::write(&file, text).unwrap();
            let result = start(&file, &url, &Vec::from_iter(options.split_whitespace())).await;
            let stored = Vec::from_iter(server.stored.take().into_values());
            assert_eq!(stored, expected.unwrap_or_default(), "{text:?} {options}");
            match expected {
                Ok(_) => assert_eq!(result, Ok(Exit::Ok), "{text:?}"),
                Err(cause) => assert!(result.unwrap_err().message.contains(cause), "{text:?}"),
            }
        }
    });
}

#[test]
fn raw_bytes_may_contain_zeros() {
    run(async {
        let (dir, server) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
        let (file, url) = (dir.path().join("file"), server.clone().serve().await);
        std::fs::write(&file, b"\xff\t1\0\n").unwrap();
        for options in [["--format", "tsv"], ["--encoding", "bytes"]] {
            assert_eq!(start(&file, &url, &options).await, Ok(Exit::Ok));
            assert_eq!(server.stored.take()["/v1/kv/default/%FF"], "1\0");
        }
    });
}

#[test]
fn import_fails_as_unavailable_without_a_server() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let file = words(&dir);
        let unused_address =
            std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let url = format!("http://{unused_address}");
        let failure = start(&file, &url, &["--timeout", "300ms"]).await.unwrap_err();
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.hint.contains("to resume"), "{failure}");
    });
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut encoder, text).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn import_fails_after_a_loss_and_then_starts_over() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (file, server) = (words(&dir), Rc::new(FakeServer::default()));
        server.loses_after.set(Some(200));
        let url = server.clone().serve().await;
        let failure = start(&file, &url, &[]).await.unwrap_err();
        assert!(failure.message.contains("replicas were given up"), "{failure}");
        assert_eq!(start(&file, &url, &[]).await, Ok(Exit::Ok));
        assert_complete(&server.stored);
    });
}

#[test]
fn interrupted_import_starts_over_after_a_loss_or_in_another_cluster() {
    for (losses, cluster) in [(1, 0), (0, 1)] {
        run(async {
            let dir = tempfile::tempdir().unwrap();
            let (file, server) = (words(&dir), Rc::new(FakeServer::default()));
            *server.rejected_key.borrow_mut() = Some("word-300".into());
            let url = server.clone().serve().await;
            assert!(start(&file, &url, &[]).await.is_err());
            *server.rejected_key.borrow_mut() = None;
            server.stored.borrow_mut().clear();
            server.losses.set(losses);
            server.cluster.set(cluster);
            assert_eq!(start(&file, &url, &[]).await, Ok(Exit::Ok));
            assert_complete(&server.stored);
        });
    }
}

#[test]
fn files_of_redis_are_refused_with_any_options() {
    let rdb =
        b"REDIS0010\xfa\tredis-ver\x067.0.15\xfa\nredis-bits\xc0@\xfe\0\0\tsession:1\x01a\xff";
    let mut tar = tar::Builder::new(Vec::new());
    tar.append_data(&mut tar::Header::new_gnu(), "dump.rdb", &b""[..]).unwrap();
    let files: [(&[u8], &str); 8] = [
        (rdb, "RDB"),
        (b"REDIS0003\xfe\0\0\tsession:1\x01a\xff", "RDB"),
        (b"VALKEY080\xfa\nvalkey-ver\x059.0.0", "RDB"),
        (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "AOF"),
        (b"#TS:1700000000\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "AOF"),
        (b"file appendonly.aof.1.base.rdb seq 1 type b\n", "AOF"),
        (b"\x28\xb5\x2f\xfd\0\tREDIS0010", "unpack"),
        (&tar.into_inner().unwrap(), "unpack"),
    ];
    let options: [&[&str]; 4] =
        [&[], &["--encoding", "bytes"], &["--format", "tsv"], &["--encoding", "windows-1252"]];
    run(async {
        let (dir, server) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
        let (file, url) = (dir.path().join("file"), server.clone().serve().await);
        let message = "is not CSV, TSV or JSON text";
        for (bytes, hint) in files {
            for (bytes, options) in
                options.iter().flat_map(|o| [(bytes.to_vec(), o), (gzip(bytes), o)])
            {
                std::fs::write(&file, bytes).unwrap();
                let failure = start(&file, &url, options).await.unwrap_err();
                assert!(
                    failure.message.contains(message) && failure.hint.contains(hint),
                    "{failure}"
                );
            }
        }
        assert_eq!(server.requests.get(), 0);
    });
}
