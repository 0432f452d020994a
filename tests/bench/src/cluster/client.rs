//! The load generator: one thread with several connections. In a closed loop, each connection sends
//! its next request as soon as it gets a response. In an open loop, requests are scheduled at
//! random times at a fixed rate, regardless of the servers.
//!
//! To avoid coordinated omission, open-loop latency is measured from a request's scheduled time,
//! not from when a connection became free. A server that stalls for a second thus shows a latency
//! of a second. A request that is still unsent at the end counts with the time it has waited. When
//! a connection breaks, its in-flight requests fail and it reconnects to the next server. Requests
//! are never retried.

use super::protocol::{Protocol, Reply, Request};
use super::stream::Stream;
use crate::data::{Rng, Values};
use crate::measure::Latencies;
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A request with no response for this long fails, together with its connection.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A request that takes longer than this counts as slow.
pub const SLOW: Duration = Duration::from_millis(100);
/// The interval between checks for timeouts and reconnects.
const TICK: Duration = Duration::from_millis(50);
const SLOT_WIDTH: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    /// One put of every key, in numeric order.
    Fill,
    Puts,
    Gets,
    /// Half puts, half gets.
    Both,
    /// Compare-and-set of random keys.
    Cas,
    /// Compare-and-set of a single key.
    SingleKeyCas,
}

/// When requests are sent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Pace {
    /// As soon as a connection is free.
    Closed,
    /// This many requests per second, at random times.
    Open(f64),
}

/// The numbers of failed and slow requests among those scheduled within one [`SLOT_WIDTH`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeSlot {
    pub failed: u32,
    /// Requests that took longer than [`SLOW`].
    pub slow: u32,
}

#[derive(Default)]
pub struct Measurement {
    /// From the first request to the last response.
    pub elapsed: Duration,
    /// Latencies of all requests that did not fail.
    pub latencies: Latencies,
    /// Requests that succeeded.
    pub done: u64,
    pub failed: u64,
    /// Requests that were scheduled but never sent.
    pub unsent: u64,
    /// Indexed by scheduled time.
    pub slots: Vec<TimeSlot>,
}

impl Measurement {
    fn slot(&mut self, due: Duration) -> &mut TimeSlot {
        let index = (due.as_millis() / SLOT_WIDTH.as_millis()) as usize;
        if self.slots.len() <= index {
            self.slots.resize(index + 1, TimeSlot::default());
        }
        &mut self.slots[index]
    }

    fn add(&mut self, due: Duration, latency: Duration, reply: Reply) {
        match reply {
            Reply::Done => {
                self.done += 1;
                self.latencies.add(latency);
            }
            Reply::Failed => {
                self.failed += 1;
                self.slot(due).failed += 1;
            }
        }
        if latency > SLOW {
            self.slot(due).slow += 1;
        }
    }

    pub fn append(&mut self, later: Measurement) {
        self.elapsed += later.elapsed;
        self.latencies.merge(&later.latencies);
        self.done += later.done;
        self.failed += later.failed;
        self.unsent += later.unsent;
        self.slots.extend(later.slots);
    }

    /// Returns the seconds covered by time slots with a failed request, and with a slow request.
    pub fn bad_seconds(&self) -> (f64, f64) {
        let count_slots =
            |bad: fn(&TimeSlot) -> u32| self.slots.iter().filter(|slot| bad(slot) > 0).count();
        let slot_seconds = SLOT_WIDTH.as_secs_f64();
        (
            count_slots(|slot| slot.failed) as f64 * slot_seconds,
            count_slots(|slot| slot.slow) as f64 * slot_seconds,
        )
    }
}

struct InFlightRequest {
    tag: u32,
    due: Instant,
    sent: Instant,
}

struct Connection {
    stream: Option<Stream>,
    protocol: Box<dyn Protocol>,
    server: usize,
    out: Vec<u8>,
    input: Vec<u8>,
    in_flight: Vec<InFlightRequest>,
}

/// The servers to connect to, and the shape of the load.
pub struct Target {
    pub servers: Vec<SocketAddr>,
    /// Whether connections are spread over all servers, instead of all starting at the first.
    pub spread: bool,
    pub connections: usize,
    /// Concurrent requests per connection.
    pub depth: usize,
    /// The number of keys. They are numbered from 0.
    pub keys: u64,
    pub value_bytes: usize,
    /// The TLS configuration, or `None` for plaintext.
    pub tls_config: Option<Arc<rustls::ClientConfig>>,
    /// Creates the protocol state for a new connection, given the value size.
    pub new_protocol: fn(usize) -> Box<dyn Protocol>,
}

pub struct Client {
    target: Target,
    poll: OwnedFd,
    connections: Vec<Connection>,
    /// Holds a connection's index once for each further request that it can take.
    free: VecDeque<usize>,
    rng: Rng,
    values: Values,
    value: Vec<u8>,
    filled: u64,
    scratch: Vec<u8>,
}

struct RunState {
    mix: Mix,
    pace: Pace,
    started: Instant,
    end: Instant,
    due: Instant,
    finished: bool,
    measured: Measurement,
}

impl Client {
    /// Opens all connections, and fails if any is refused.
    pub fn connect(target: Target, seed: u64) -> Result<Self, String> {
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC).map_err(|e| format!("epoll: {e}"))?;
        let connection = |index: usize| Connection {
            stream: None,
            protocol: (target.new_protocol)(target.value_bytes),
            server: if target.spread { index % target.servers.len() } else { 0 },
            out: Vec::new(),
            input: Vec::new(),
            in_flight: Vec::new(),
        };
        let mut client = Self {
            poll,
            connections: (0..target.connections).map(connection).collect(),
            free: VecDeque::new(),
            rng: Rng::new(seed),
            values: Values::new(target.value_bytes),
            value: vec![0; target.value_bytes],
            filled: 0,
            scratch: vec![0; 64 << 10],
            target,
        };
        for connection in 0..client.connections.len() {
            client.open(connection).map_err(|e| format!("no connection to a server: {e}"))?;
        }
        Ok(client)
    }

    fn open(&mut self, index: usize) -> std::io::Result<()> {
        let connection = &mut self.connections[index];
        let address = self.target.servers[connection.server];
        let stream = TcpStream::connect_timeout(&address, Duration::from_millis(500))?;
        stream.set_nodelay(true)?;
        // Requests are small, and the socket is read only when it is readable, so neither call
        // blocks for long.
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        connection.protocol = (self.target.new_protocol)(self.target.value_bytes);
        connection.out.clear();
        connection.input.clear();
        connection.protocol.open(&mut connection.out);
        let mut stream = Stream::new(stream, address, self.target.tls_config.as_ref())?;
        stream.send(&connection.out)?;
        connection.out.clear();
        let data = epoll::EventData::new_u64(index as u64);
        epoll::add(&self.poll, &stream, data, epoll::EventFlags::IN)?;
        connection.stream = Some(stream);
        self.free.extend(std::iter::repeat_n(index, self.target.depth));
        Ok(())
    }

    /// Sends requests for `time` (for [`Mix::Fill`], at most until every key is written) and waits
    /// for the responses. Calls `on_tick` periodically with the elapsed time.
    pub fn run(
        &mut self,
        mix: Mix,
        pace: Pace,
        time: Duration,
        on_tick: &mut dyn FnMut(Duration),
    ) -> Measurement {
        let started = Instant::now();
        let (end, due) = (started + time, started);
        let mut run = RunState {
            mix,
            pace,
            started,
            end,
            due,
            finished: false,
            measured: Measurement::default(),
        };
        let mut events = Vec::with_capacity(self.connections.len());
        let mut last_tick = started;
        loop {
            let now = Instant::now();
            self.send(&mut run, now);
            if run.finished
                && self.connections.iter().all(|connection| connection.in_flight.is_empty())
            {
                break;
            }
            if now >= last_tick + TICK {
                last_tick = now;
                on_tick(now - started);
                self.check_connections(&mut run, now);
            }
            self.wait(&run, &mut events);
            for event in events.drain(..) {
                self.receive(event.data.u64() as usize, &mut run);
            }
        }
        run.measured.elapsed = started.elapsed();
        run.measured
    }

    /// Waits until a response arrives, a request is due, a tick passes or a signal interrupts.
    fn wait(&self, run: &RunState, events: &mut Vec<epoll::Event>) {
        let timespec = |wait: Duration| Timespec { tv_sec: 0, tv_nsec: wait.subsec_nanos().into() };
        let mut wait = TICK;
        if !run.finished && !self.free.is_empty() && matches!(run.pace, Pace::Open(_)) {
            // Wait with `poll`, because epoll rounds timeouts up to milliseconds, which would send
            // requests late and in bursts.
            let due = timespec(TICK.min(run.due.saturating_duration_since(Instant::now())));
            let _ = poll(&mut [PollFd::new(&self.poll, PollFlags::IN)], Some(&due));
            wait = Duration::ZERO;
        }
        let _ = epoll::wait(&self.poll, spare_capacity(events), Some(&timespec(wait)));
    }

    /// Sends the requests that are due, while any connection can take one.
    fn send(&mut self, run: &mut RunState, now: Instant) {
        let mut to_flush = Vec::new();
        while !run.finished {
            if now >= run.end || (run.mix == Mix::Fill && self.filled == self.target.keys) {
                self.finish_sending(run, now);
                break;
            }
            let due = match run.pace {
                Pace::Closed => now,
                Pace::Open(_) if run.due > now => break,
                Pace::Open(_) => run.due,
            };
            let Some(index) = self.free.pop_front() else { break };
            self.enqueue_request(index, run.mix, due, now);
            to_flush.push(index);
            self.schedule_next(run);
        }
        to_flush.sort_unstable();
        to_flush.dedup();
        for index in to_flush {
            self.flush(index, run);
        }
    }

    /// Schedules the next request, with the inter-arrival times of a Poisson process.
    fn schedule_next(&mut self, run: &mut RunState) {
        if let Pace::Open(rate) = run.pace {
            let gap = -(1.0 - self.rng.unit()).ln() / rate;
            run.due += Duration::from_secs_f64(gap);
        }
    }

    /// Stops sending, and counts the requests that were due but not sent.
    fn finish_sending(&mut self, run: &mut RunState, now: Instant) {
        run.finished = true;
        while matches!(run.pace, Pace::Open(_)) && run.due < run.end {
            let late = now - run.due;
            run.measured.unsent += 1;
            run.measured.latencies.add(late);
            if late > SLOW {
                run.measured.slot(run.due - run.started).slow += 1;
            }
            self.schedule_next(run);
        }
    }

    fn enqueue_request(&mut self, index: usize, mix: Mix, due: Instant, sent: Instant) {
        let put = match mix {
            Mix::Fill | Mix::Puts | Mix::Cas | Mix::SingleKeyCas => true,
            Mix::Gets => false,
            Mix::Both => self.rng.next() & 1 == 0,
        };
        let conditional = matches!(mix, Mix::Cas | Mix::SingleKeyCas);
        let key = match mix {
            Mix::SingleKeyCas => 0,
            Mix::Fill => self.filled,
            _ => self.rng.below(self.target.keys),
        };
        self.filled += u64::from(mix == Mix::Fill);
        if put {
            self.values.fill(self.rng.next(), &mut self.value);
            self.value[..8].copy_from_slice(&key.to_be_bytes());
        }
        let connection = &mut self.connections[index];
        let tag = connection.protocol.encode_request(
            Request { put, conditional, key },
            &self.value,
            &mut connection.out,
        );
        connection.in_flight.push(InFlightRequest { tag, due, sent });
    }

    fn flush(&mut self, index: usize, run: &mut RunState) {
        let connection = &mut self.connections[index];
        let sent =
            connection.stream.as_mut().is_none_or(|stream| stream.send(&connection.out).is_ok());
        connection.out.clear();
        if !sent {
            self.fail_connection(index, run);
        }
    }

    fn receive(&mut self, index: usize, run: &mut RunState) {
        let connection = &mut self.connections[index];
        let Some(stream) = &mut connection.stream else { return };
        if stream.read_available(&mut connection.input, &mut self.scratch).is_err() {
            return self.fail_connection(index, run);
        }
        let mut replies = Vec::new();
        let Ok(consumed) = connection.protocol.decode_replies(
            &connection.input,
            &mut connection.out,
            &mut replies,
        ) else {
            return self.fail_connection(index, run);
        };
        connection.input.drain(..consumed);
        let now = Instant::now();
        for (tag, reply) in replies {
            let Some(at) = connection.in_flight.iter().position(|request| request.tag == tag)
            else {
                continue;
            };
            let request = connection.in_flight.swap_remove(at);
            run.measured.add(request.due - run.started, now - request.due, reply);
            self.free.push_back(index);
        }
        if !connection.out.is_empty() {
            self.flush(index, run);
        }
    }

    /// Fails all requests on the connection and reconnects to the next server. If no server
    /// accepts, `check_connections` retries on each tick.
    fn fail_connection(&mut self, index: usize, run: &mut RunState) {
        let now = Instant::now();
        let connection = &mut self.connections[index];
        // Closing the socket also removes it from epoll.
        connection.stream = None;
        for request in connection.in_flight.drain(..) {
            run.measured.add(request.due - run.started, now - request.due, Reply::Failed);
        }
        self.free.retain(|free| *free != index);
        self.reconnect(index);
    }

    fn reconnect(&mut self, index: usize) {
        for _ in 0..self.target.servers.len() {
            let connection = &mut self.connections[index];
            connection.server = (connection.server + 1) % self.target.servers.len();
            if self.open(index).is_ok() {
                return;
            }
        }
    }

    fn check_connections(&mut self, run: &mut RunState, now: Instant) {
        for index in 0..self.connections.len() {
            let connection = &self.connections[index];
            if connection.stream.is_none() {
                self.reconnect(index);
            } else if connection.in_flight.iter().any(|request| now - request.sent > TIMEOUT) {
                self.fail_connection(index, run);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::http1::Http1;
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Starts a server that responds with 204, and stalls for `pause` once `from` has elapsed.
    fn server(from: Duration, pause: Duration, stop: &Arc<AtomicBool>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (started, stop) = (Instant::now(), stop.clone());
        std::thread::spawn(move || {
            while let Ok((mut stream, _)) = listener.accept() {
                let stop = stop.clone();
                std::thread::spawn(move || {
                    let mut bytes = [0; 4_096];
                    while !stop.load(Ordering::Relaxed)
                        && stream.read(&mut bytes).is_ok_and(|length| length > 0)
                    {
                        let since = started.elapsed();
                        if since >= from && since < from + pause {
                            std::thread::sleep(from + pause - since);
                        }
                        if stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").is_err() {
                            break;
                        }
                    }
                });
            }
        });
        address
    }

    fn client(servers: Vec<SocketAddr>) -> Client {
        let new_protocol = |bytes| Box::new(Http1::new(bytes)) as Box<dyn Protocol>;
        let target = Target {
            servers,
            spread: true,
            connections: 4,
            depth: 1,
            keys: 100,
            value_bytes: 20,
            tls_config: None,
            new_protocol,
        };
        Client::connect(target, 1).unwrap()
    }

    #[test]
    #[ignore = "measures time, so it must run alone: tests/run slow"]
    fn open_loop_latency_includes_full_server_pause() {
        let (stop, pause) = (Arc::new(AtomicBool::new(false)), Duration::from_millis(500));
        let address = server(Duration::from_millis(300), pause, &stop);
        let time = Duration::from_millis(1_500);
        let measured = client(vec![address]).run(Mix::Puts, Pace::Open(400.0), time, &mut |_| ());
        stop.store(true, Ordering::Relaxed);
        assert_eq!((measured.failed, measured.unsent), (0, 0));
        assert!((450..750).contains(&measured.done), "{}", measured.done);
        // A third of the requests were due during the pause. A closed loop would have shown only
        // four slow ones.
        assert!(measured.latencies.at(0.999) > 400_000.0, "{}", measured.latencies.at(0.999));
        assert!(measured.latencies.at(0.85) > 100_000.0, "{}", measured.latencies.at(0.85));
        let (failed, slow) = measured.bad_seconds();
        assert!(failed == 0.0 && slow >= 0.3, "{slow}");
    }

    #[test]
    #[ignore = "measures time, so it must run alone: tests/run slow"]
    fn fill_writes_each_key_once_and_empty_gets_fail() {
        let stop = Arc::new(AtomicBool::new(false));
        let address = server(Duration::ZERO, Duration::ZERO, &stop);
        let mut client = client(vec![address]);
        let minute = Duration::from_secs(60);
        let filled = client.run(Mix::Fill, Pace::Closed, minute, &mut |_| ());
        assert_eq!((filled.done, filled.failed), (100, 0));
        let (time, mut ticks) = (Duration::from_millis(200), 0);
        let gets = client.run(Mix::Gets, Pace::Closed, time, &mut |_| ticks += 1);
        stop.store(true, Ordering::Relaxed);
        assert!(gets.done == 0 && gets.failed > 0 && gets.bad_seconds().0 >= 0.1);
        assert!(ticks > 0);
    }

    #[test]
    #[ignore = "measures time, so it must run alone: tests/run slow"]
    fn broken_connection_fails_over_to_next_server() {
        let stop = Arc::new(AtomicBool::new(false));
        let healthy = server(Duration::ZERO, Duration::ZERO, &stop);
        // This server accepts connections and closes them at once.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let closing = listener.local_addr().unwrap();
        std::thread::spawn(move || while listener.accept().is_ok() {});
        let time = Duration::from_millis(300);
        let measured =
            client(vec![closing, healthy]).run(Mix::Puts, Pace::Open(200.0), time, &mut |_| ());
        stop.store(true, Ordering::Relaxed);
        assert!(measured.done > 0 && measured.failed <= 4, "{}", measured.failed);
    }
}
