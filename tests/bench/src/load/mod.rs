//! The `load` subcommand: a closed-loop client for Redis ports, on one thread. Unlike
//! redis-benchmark, it uses several servers at once, checks every reply, and sends incompressible
//! values.

mod workload;

use crate::measure::{Latencies, cpu};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use std::collections::VecDeque;
use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::num::{NonZeroU64, NonZeroUsize};
use std::str::FromStr;
use std::time::{Duration, Instant};
use workload::{Expected, Generator, Workload};

pub const HELP: &str = "\
kvasir-bench load: sends Redis commands, fails at the first wrong reply, and prints JSON
  --ports A,B      on 127.0.0.1; the connections are spread over them
  --workload NAME  set (default), get, mixed, incr, hset or rpush; get and mixed need a fill by set
  --requests N     send this many requests, to random keys
  --seconds S      or send for this long
  --fill           or send one request to each key
  --keys N         default: 20000
  --value-bytes N  of a string, at least 8 (default: 200); fields and items have 20
  --connections N  default: 64
  --pipeline N     requests that a connection sends at once (default: 1)
  --waitaof        follow each write with WAITAOF 1 1
  --seed N         default: 1";

const TIMEOUT_SECONDS: u8 = 60;

#[derive(Clone, Copy, PartialEq)]
enum Length {
    Requests(u64),
    Time(Duration),
    Fill,
}

struct Options {
    ports: Vec<u16>,
    workload: Workload,
    length: Length,
    keys: u64,
    value_bytes: usize,
    connections: usize,
    pipeline: u64,
    waitaof: bool,
    seed: u64,
}

fn parse<T: FromStr>(option: &str, value: &str) -> Result<T, String> {
    value.parse().map_err(|_| format!("'{value}' is not valid for {option}"))
}

impl Options {
    fn parse(args: &[String]) -> Result<Self, String> {
        let mut options = Options {
            ports: Vec::new(),
            workload: Workload::Set,
            length: Length::Requests(0),
            keys: 20_000,
            value_bytes: 200,
            connections: 64,
            pipeline: 1,
            waitaof: false,
            seed: 1,
        };
        let mut args = args.iter().map(String::as_str);
        while let Some(arg) = args.next() {
            let mut value = || args.next().unwrap_or_default();
            match arg {
                "--ports" => {
                    let ports = value().split(',').map(|port| parse(arg, port));
                    options.ports = ports.collect::<Result<_, _>>()?;
                }
                "--workload" => options.workload = parse(arg, value())?,
                "--requests" => options.length = Length::Requests(parse(arg, value())?),
                "--seconds" => {
                    let time = Duration::try_from_secs_f64(parse(arg, value())?);
                    options.length = Length::Time(time.map_err(|e| format!("{arg}: {e}"))?);
                }
                "--fill" => options.length = Length::Fill,
                "--keys" => options.keys = parse::<NonZeroU64>(arg, value())?.get(),
                "--value-bytes" => options.value_bytes = parse(arg, value())?,
                "--connections" => options.connections = parse::<NonZeroUsize>(arg, value())?.get(),
                "--pipeline" => options.pipeline = parse::<NonZeroU64>(arg, value())?.get(),
                "--waitaof" => options.waitaof = true,
                "--seed" => options.seed = parse(arg, value())?,
                other => return Err(format!("{other} is unknown")),
            }
        }
        if options.ports.is_empty() || options.length == Length::Requests(0) {
            return Err("give --ports, and one of --requests, --seconds and --fill".into());
        }
        if options.value_bytes < 8 {
            return Err("--value-bytes must be at least 8".into());
        }
        Ok(options)
    }

    /// The size of the next pipeline, or 0 at the end.
    fn next_batch(&self, sent: u64, elapsed: Duration) -> u64 {
        match self.length {
            Length::Requests(total) => self.pipeline.min(total - sent),
            Length::Fill => self.pipeline.min(self.keys - sent),
            Length::Time(time) if elapsed < time || sent == 0 => self.pipeline,
            Length::Time(_) => 0,
        }
    }
}

struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
    expected: VecDeque<Expected>,
    sent_at: Instant,
}

impl Connection {
    fn open(port: u16) -> std::io::Result<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(Duration::from_secs(TIMEOUT_SECONDS.into())))?;
        Ok(Self { socket, input: Vec::new(), expected: VecDeque::new(), sent_at: Instant::now() })
    }

    /// Reads once, and returns whether all replies have arrived.
    fn receive(&mut self, scratch: &mut [u8]) -> Result<bool, Box<dyn Error>> {
        let length = self.socket.read(scratch)?;
        if length == 0 {
            return Err("a server closed a connection".into());
        }
        self.input.extend_from_slice(&scratch[..length]);
        let mut consumed = 0;
        while consumed < self.input.len() {
            let expected = self.expected.front().ok_or("a reply without a request")?;
            let Some(length) = expected.check(&self.input[consumed..])? else { break };
            consumed += length;
            self.expected.pop_front();
        }
        self.input.drain(..consumed);
        Ok(self.expected.is_empty())
    }
}

fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut connections = Vec::new();
    for (index, port) in (0..options.connections as u64).zip(options.ports.iter().cycle()) {
        let connection = Connection::open(*port).map_err(|e| format!("port {port}: {e}"))?;
        let data = epoll::EventData::new_u64(index);
        epoll::add(&poll, &connection.socket, data, epoll::EventFlags::IN)?;
        connections.push(connection);
    }
    let (mut generator, mut latencies) = (Generator::new(options), Latencies::default());
    let (mut out, mut scratch) = (Vec::new(), vec![0; 64 << 10]);
    let mut events = Vec::with_capacity(connections.len());
    let started = Instant::now();
    let mut send = |connection: &mut Connection, now: Instant| {
        out.clear();
        for _ in 0..options.next_batch(generator.sent, now - started) {
            generator.append(&mut out, &mut connection.expected);
        }
        connection.sent_at = now;
        connection.socket.write_all(&out)
    };
    connections.iter_mut().try_for_each(|connection| send(connection, Instant::now()))?;
    while connections.iter().any(|connection| !connection.expected.is_empty()) {
        let timeout = Timespec { tv_sec: TIMEOUT_SECONDS.into(), tv_nsec: 0 };
        let wait = || epoll::wait(&poll, spare_capacity(&mut events), Some(&timeout));
        if rustix::io::retry_on_intr(wait)? == 0 {
            return Err(format!("no reply for {TIMEOUT_SECONDS} s").into());
        }
        for event in events.drain(..) {
            let connection = &mut connections[event.data.u64() as usize];
            if connection.receive(&mut scratch)? {
                let now = Instant::now();
                latencies.add(now - connection.sent_at);
                send(connection, now)?;
            }
        }
    }
    let requests = generator.sent as f64;
    println!(
        r#"{{"requests": {requests}, "rate": {:.0}, "p99_ms": {:.3}, "client_cpu_us": {:.1}}}"#,
        requests / started.elapsed().as_secs_f64(),
        latencies.at(0.99) / 1_000.0,
        cpu().as_micros() as f64 / requests,
    );
    Ok(())
}

/// An error comes with whether the command line caused it.
pub fn main(args: &[String]) -> Result<(), (bool, String)> {
    let options = Options::parse(args).map_err(|error| (true, error))?;
    run(&options).map_err(|error| (false, error.to_string()))
}
