//! Four nodes of any version, and requests in the plain forms that every version understands.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use crate::free_base;
use crate::readme::stdout_of;

pub const NODES: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A node's ports lie this far above the base port and its number.
#[derive(Clone, Copy)]
pub enum Port {
    Http = 0,
    Peer = 100,
    Admin = 200,
    Redis = 300,
}

pub struct Nodes {
    /// Holds the data directories `node-0` to `node-3`, their logs and `backup`.
    folder: tempfile::TempDir,
    program: PathBuf,
    host: &'static str,
    base: u16,
    pub has_redis: bool,
    running: [Option<Child>; NODES],
}

/// Polls until `check` passes, and panics with its last error if it never does.
pub fn eventually<T>(mut check: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

impl Nodes {
    pub fn new(program: impl Into<PathBuf>, host: &'static str) -> Self {
        let (folder, program) = (tempfile::tempdir().unwrap(), program.into());
        Self {
            folder,
            program,
            host,
            base: free_base(),
            has_redis: true,
            running: [const { None }; NODES],
        }
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn address(&self, node: usize, port: Port) -> String {
        format!("{}:{}", self.host, self.base + port as u16 + node as u16)
    }

    /// Returns the command that runs a node.
    pub fn serve(&self, node: usize, settings: &[&str]) -> Command {
        let seeds = Vec::from_iter((0..NODES).map(|seed| self.address(seed, Port::Peer)));
        let mut own = vec![
            format!("node.data_dir={}/node-{node}", self.folder().display()),
            format!("node.machine=machine-{node}"),
            format!("node.seeds={seeds:?}"),
            format!("http.listen={}", self.address(node, Port::Http)),
            format!("peer.listen={}", self.address(node, Port::Peer)),
            format!("admin.listen={}", self.address(node, Port::Admin)),
        ];
        own.extend(
            self.has_redis.then(|| format!("redis.listen={}", self.address(node, Port::Redis))),
        );
        // The recorded hints must not be dropped for their age.
        let shared = [
            "workers.count=1",
            "workers.late_max=5s",
            "repair.tree_bits=16",
            "handoff.hints_max_age=800000h",
        ];
        let mut command = Command::new(&self.program);
        command.arg("serve").current_dir(self.folder()).env_clear().stdin(Stdio::null());
        for setting in own.iter().map(String::as_str).chain(shared).chain(settings.iter().copied())
        {
            command.args(["--set", setting]);
        }
        command
    }

    pub fn start(&mut self, node: usize, settings: &[&str]) {
        let log = File::create(self.folder().join(format!("log-{node}"))).unwrap();
        let mut command = self.serve(node, settings);
        self.running[node] =
            Some(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    pub fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.running[node].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    pub fn wait_for_exit(&mut self, node: usize) -> ExitStatus {
        let child = self.running[node].as_mut().unwrap();
        eventually(|| child.try_wait().unwrap().ok_or("the node still runs".to_owned()))
    }

    /// Runs a command of the command line against node 0, and returns its output.
    pub fn command(&self, arguments: &[impl AsRef<OsStr>]) -> String {
        let mut command = Command::new(&self.program);
        command.args(arguments).current_dir(self.folder()).env_clear().stdin(Stdio::null());
        command.env("KVASIR_URL", format!("http://{}", self.address(0, Port::Http)));
        command.env("KVASIR_ADMIN_URL", format!("http://{}", self.address(0, Port::Admin)));
        stdout_of(&command.output().unwrap())
    }

    fn exchange(&self, node: usize, port: Port, request: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(self.address(node, port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    }

    /// Sends `METHOD PATH [BODY]`. Returns the status, the head in lower case, and the body.
    pub fn http(
        &self,
        node: usize,
        port: Port,
        request: &str,
    ) -> Result<(u16, String, String), String> {
        let mut words = request.splitn(3, ' ');
        let (method, path, body) =
            (words.next().unwrap(), words.next().unwrap(), words.next().unwrap_or(""));
        let kind = if body.starts_with('{') { "application/json" } else { "text/plain" };
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: localhost\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let log = || std::fs::read_to_string(self.folder().join(format!("log-{node}"))).unwrap();
        let response =
            self.exchange(node, port, &request).map_err(|error| format!("{error}\n{}", log()))?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
        Ok((head[9..12].parse().unwrap(), head.to_lowercase(), body.to_owned()))
    }

    /// Waits until a request to the admin port succeeds, and returns the body.
    pub fn admin(&self, node: usize, request: &str) -> String {
        eventually(|| match self.http(node, Port::Admin, request)? {
            (200..300, _, body) => Ok(body),
            (_, _, body) => Err(format!("{request}: {body}")),
        })
    }

    pub fn json(&self, node: usize, path: &str) -> Value {
        serde_json::from_str(&self.admin(node, &format!("GET {path}"))).unwrap()
    }

    /// Returns a metric, summed over these nodes and its labels.
    pub fn metric(&self, nodes: std::ops::Range<usize>, name: &str) -> f64 {
        let pages = String::from_iter(nodes.map(|node| self.admin(node, "GET /metrics")));
        let lines = pages.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        let values = Vec::from_iter(
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()),
        );
        assert!(!values.is_empty(), "there is no metric {name}");
        values.into_iter().sum()
    }

    /// Waits until the first `count` nodes are ready, and see exactly so many members up.
    pub fn wait_for(&self, count: usize) {
        for node in 0..count {
            self.admin(node, "GET /readyz");
            eventually(|| {
                let status = self.json(node, "/v1/status");
                (status["cluster"]["membersUp"] == count).then_some(()).ok_or(status.to_string())
            });
        }
    }

    /// Sends a request of `keys.txt`, and returns the answer in that file's form.
    pub fn send(&self, node: usize, request: &str) -> String {
        if !request.contains(" /v1/") {
            let commands = format!("{}\r\nQUIT\r\n", request.replace("; ", "\r\n"));
            let replies = self.exchange(node, Port::Redis, &commands).unwrap();
            return replies.trim_end().trim_end_matches("+OK").trim_end().replace("\r\n", " ");
        }
        match self.http(node, Port::Http, request).unwrap() {
            (200, head, body) => {
                let kind = head.lines().find_map(|line| line.strip_prefix("content-type: "));
                let ttl = if head.contains("x-kvasir-ttl:") { ", expiring" } else { "" };
                format!("200 {} {body}{ttl}", kind.unwrap()).trim_end().to_owned()
            }
            (300, _, body) => {
                let body: Value = serde_json::from_str(&body).unwrap();
                let text = |sibling: &Value| {
                    let value = BASE64_STANDARD.decode(sibling["value_b64"].as_str().unwrap());
                    String::from_utf8(value.unwrap()).unwrap()
                };
                let mut values = Vec::from_iter(body.as_array().unwrap().iter().map(text));
                values.sort();
                format!("300 {}", values.join(" "))
            }
            (status @ (204 | 404), ..) => status.to_string(),
            (status, _, body) => format!("{status} {body}"),
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        (0..NODES).for_each(|node| self.kill(node));
    }
}
