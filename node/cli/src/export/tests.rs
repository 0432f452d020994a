//! End-to-end export tests against an in-process fake server: line formats, failures and resuming.

use std::cell::Cell;
use std::rc::Rc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Parser;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    export: Export,
}

/// A server with 30 keys, whose cursor is a key index. It fails for cursors from `fails_from` on.
#[derive(Default)]
struct FakeServer {
    fails_from: Cell<Option<usize>>,
    requests: Cell<usize>,
}

fn key(number: usize) -> serde_json::Value {
    let milk = json!({ "vtag": "v", "value_b64": "bWlsaw==", "modified": "m", "expires": null });
    let raw = json!({ "value_b64": "AP8=", "content_type": "a/b", "expires_ms": 5 });
    match number {
        0 => json!({ "key_b64": "/w==", "siblings": 1, "bytes": 2, "values": [raw] }),
        1 => json!({ "key": "one", "siblings": 2, "bytes": 6, "values": [milk, raw] }),
        _ => json!({ "key": format!("k{number}"), "siblings": 1, "bytes": 4, "values": [milk] }),
    }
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

    async fn serve_connection(self: Rc<Self>, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        loop {
            let (mut target, mut line) = (String::new(), String::new());
            loop {
                line.clear();
                if stream.read_line(&mut line).await.unwrap_or(0) == 0 {
                    return;
                }
                match line.trim() {
                    "" => break,
                    text if target.is_empty() => target = text.to_owned(),
                    _ => {}
                }
            }
            self.requests.set(self.requests.get() + 1);
            let number = |name: &str| {
                let rest = target.split_once(&format!("{name}="))?.1;
                rest.split(['&', ' ']).next()?.parse::<usize>().ok()
            };
            let (from, limit) = (number("cursor").unwrap_or(0), number("limit").unwrap());
            let failed = self.fails_from.get().is_some_and(|page| from >= page);
            let end = (from + limit).min(30);
            let next = (end < 30).then(|| end.to_string());
            let body = match failed {
                true => {
                    json!({ "status": 400, "code": "bad_cursor", "title": "t", "detail": "no" })
                }
                false => json!({
                    "keys": (from..end).map(key).collect::<Vec<_>>(), "next": next, "progress": 0.5,
                    "owners": 3, "standins": 0,
                }),
            };
            let (status, body) = (if failed { 400 } else { 200 }, body.to_string());
            let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await.unwrap();
        }
    }
}

fn run_local<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}

fn command(url: &str, out: &Path, extra_args: &[&str]) -> Export {
    let line = ["export", "b", "--server", url, "--page", "4", "--out", out.to_str().unwrap()];
    CommandLine::try_parse_from(line.iter().chain(extra_args)).unwrap().export
}

async fn start(url: &str, out: &Path, extra_args: &[&str]) -> Result<Exit, Failure> {
    export(&command(url, out, extra_args)).await
}

#[test]
fn export_writes_one_line_per_key_and_resumes() {
    run_local(async {
        let (dir, fake) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
        let (url, out) = (fake.clone().serve().await, dir.path().join("out"));
        fake.fails_from.set(Some(12));
        let failure = start(&url, &out, &[]).await.unwrap_err();
        assert!(failure.message.contains("bad_cursor"), "{failure}");
        let state = state::default_path(&out);
        assert!(state.is_file());
        // A partial line after the checkpoint, as left by a kill, must be truncated.
        let mut file = OpenOptions::new().append(true).open(&out).unwrap();
        file.write_all(b"{\"key\":\"half").unwrap();
        drop(file);
        fake.fails_from.set(None);
        let before = fake.requests.get();
        assert_eq!(start(&url, &out, &[]).await, Ok(Exit::Ok));
        assert_eq!(fake.requests.get() - before, 5, "twelve of thirty keys were already exported");
        assert!(!state.exists(), "the state file is removed on completion");
        let permissions = std::fs::metadata(&out).unwrap().permissions();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&permissions) & 0o777, 0o600);
        let text = std::fs::read_to_string(&out).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 30);
        assert_eq!(
            lines[0],
            r#"{"key_b64":"/w==","value_b64":"AP8=","content_type":"a/b","expires_ms":5}"#
        );
        let both = r#"{"value":"milk"},{"value_b64":"AP8=","content_type":"a/b","expires_ms":5}"#;
        assert_eq!(lines[1], format!(r#"{{"key":"one","siblings":[{both}]}}"#));
        assert_eq!(lines[29], r#"{"key":"k29","value":"milk"}"#);
    });
}

#[test]
fn export_resumes_when_killed_before_first_page() {
    run_local(async {
        let (dir, fake) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
        let (url, out) = (fake.serve().await, dir.path().join("out"));
        for extra_args in [&[][..], &["--restart"]] {
            let (mut killed, _) = ExportOutput::open(&command(&url, &out, extra_args)).unwrap();
            killed.write(b"{\"key\":\"half").unwrap();
            drop(killed);
            assert!(std::fs::metadata(&out).unwrap().len() > 0);
            assert_eq!(start(&url, &out, &[]).await, Ok(Exit::Ok));
            assert_eq!(std::fs::read_to_string(&out).unwrap().lines().count(), 30);
        }
    });
}

#[test]
fn export_line_uses_base64_when_escaping_bloats_it() {
    let line = |value: &str| {
        let value = json!({ "value_b64": BASE64_STANDARD.encode(value) });
        let listed = json!({ "key": "k", "siblings": 1, "bytes": 0, "values": [value] });
        let line = line::encode(&serde_json::from_value(listed).unwrap()).unwrap();
        (line.len(), serde_json::from_slice::<serde_json::Value>(&line).unwrap())
    };
    let (bytes, parsed) = line(&"\u{1}".repeat(900));
    assert!(bytes < 1_300 && parsed["value_b64"].is_string(), "{bytes}: {parsed}");
    for text in ["a \"line\"\n".repeat(100), r#"{"a":"b"}"#.to_string()] {
        assert_eq!(line(&text).1["value"], text.as_str());
    }
}

#[test]
fn export_rejects_existing_output_and_mismatched_state() {
    run_local(async {
        let (dir, fake) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
        let (url, out) = (fake.clone().serve().await, dir.path().join("out"));
        std::fs::write(&out, "mine").unwrap();
        assert_eq!(start(&url, &out, &[]).await.unwrap_err().exit, Exit::Usage);
        assert_eq!(std::fs::read_to_string(&out).unwrap(), "mine");
        assert_eq!(fake.requests.get(), 0);
        assert_eq!(start(&url, &out, &["--restart"]).await, Ok(Exit::Ok));
        assert_eq!(std::fs::read_to_string(&out).unwrap().lines().count(), 30);
        // A state file for another bucket, then one that records more bytes than the output has.
        let state = state::default_path(&out);
        State { bytes: 1, ..State::new("other", None) }.save(&state).unwrap();
        assert!(start(&url, &out, &[]).await.unwrap_err().message.contains("other"));
        State { bytes: 1 << 40, ..State::new("b", None) }.save(&state).unwrap();
        assert!(start(&url, &out, &[]).await.unwrap_err().message.contains("fewer"));
        std::fs::write(&state, "{}").unwrap();
        assert!(start(&url, &out, &[]).await.unwrap_err().hint.contains("--restart"));
    });
}

#[test]
fn export_with_leftover_state_keeps_unrelated_files() {
    run_local(async {
        for stopped_at in [0, 12] {
            let (dir, fake) = (tempfile::tempdir().unwrap(), Rc::new(FakeServer::default()));
            let (url, out) = (fake.clone().serve().await, dir.path().join("out"));
            let (other, mine) = (dir.path().join("out.kvasir-export.new"), "mine\n".repeat(1_000));
            std::fs::write(&other, &mine).unwrap();
            fake.fails_from.set(Some(stopped_at));
            start(&url, &out, &[]).await.unwrap_err();
            fake.fails_from.set(None);
            std::fs::write(&out, &mine).unwrap();
            assert!(start(&url, &out, &[]).await.unwrap_err().message.contains("has changed"));
            let result =
                start(&url, &out, &["--restart", "--state", other.to_str().unwrap()]).await;
            assert!(result.unwrap_err().message.contains("not a state file"));
            assert!([out, other].iter().all(|file| std::fs::read_to_string(file).unwrap() == mine));
        }
    });
}
