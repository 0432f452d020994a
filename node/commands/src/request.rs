//! A request: commands that run together, and their encoding.
//!
//! ```text
//! request = protocol:u8 part*
//! part    = WATCH database:u8 key | REQUIRE database:u8 key stamp | code database:u8 count argument*
//!         | GRANT database:u8 may_read:u8 may_write:u8 | BLOCK database:u8
//! ```
//!
//! Codes and counts are varints, and keys and arguments follow their lengths. A command's code
//! (`table.rs`) takes the place of its name.

use std::ops::Range;

use bytes::Bytes;
use kvasir_core::access::Rights;
use smallvec::SmallVec;

use crate::access::KeyUse;
use crate::call::{Call, Context, Grants, is_valid_key};
use crate::counters::integer_text;
use crate::data::BYTES_PER_WORK;
use crate::error::{CommandError, CommandResult, Stopped};
use crate::interest::Awaited;
use crate::keyspace::{Keyspace, Stamp};
use crate::outcome;
use crate::table::{self, Command};
use crate::wire::{Reader, VARINT_MAX_BYTES, put_bytes, put_stamp, put_varint};

const RESP2: u8 = 2;
const RESP3: u8 = 3;
const WATCH: usize = 0;
const REQUIRE: usize = 1;
const GRANT: usize = 5;
const BLOCK: usize = 6;
const _: () = assert!(BLOCK < table::FIRST_CODE);

/// Encodes a request. Its *items* are the commands and watches, which have one reply each.
#[derive(Clone, Debug)]
pub struct RequestBuilder {
    /// Empty until the first part, so that an unused builder allocates nothing.
    buffer: Vec<u8>,
    protocol: u8,
    items: usize,
    may_write: bool,
    has_scripts: bool,
}

impl RequestBuilder {
    pub fn new(resp3: bool) -> Self {
        let protocol = if resp3 { RESP3 } else { RESP2 };
        Self { buffer: Vec::new(), protocol, items: 0, may_write: false, has_scripts: false }
    }

    /// Adds a command. `args` begin with its name. If their number is wrong, its reply says so.
    pub fn command(&mut self, database: u8, command: &'static Command, args: &[Bytes]) {
        self.may_write |= command.may_write_with(args);
        self.has_scripts |= command.is_script();
        let args = args.get(1..).unwrap_or_default();
        let args_bytes: usize = args.iter().map(|arg| VARINT_MAX_BYTES + arg.len()).sum();
        self.begin_part(command.code, database, VARINT_MAX_BYTES + args_bytes);
        put_varint(&mut self.buffer, args.len());
        for arg in args {
            put_bytes(&mut self.buffer, arg);
        }
        self.items += 1;
    }

    /// Adds an item that deletes some leaves under a root, if that is dead. Its reply is 1 if it has
    /// to be repeated, and otherwise 0.
    pub fn remove_pages(&mut self, root: &Bytes, leaves: u16) {
        self.command(
            0,
            &table::REMOVE_PAGES,
            &[Bytes::new(), root.clone(), integer_text(leaves.into())],
        );
    }

    /// Adds the only command of a request that may wait. Its reply is followed by a stamp for
    /// [`Self::give_back`], with the incarnation and then the popped key's deadline, or else zero.
    pub fn blocking(&mut self, database: u8, command: &'static Command, args: &[Bytes]) {
        self.begin_part(BLOCK, database, 0);
        self.command(database, command, args);
        let mut keys = command.key_uses(database, args).map(|used| used.key);
        self.watch(database, &keys.find(|key| is_valid_key(key)).unwrap_or_default());
    }

    /// Lets the request's scripts use a database. They can use no other.
    pub fn grant(&mut self, database: u8, may_read: bool, may_write: bool) {
        self.begin_part(GRANT, database, 2);
        self.buffer.extend([may_read, may_write].map(u8::from));
    }

    /// Adds an item whose reply is the key's stamp.
    pub fn watch(&mut self, database: u8, key: &Bytes) {
        self.begin_part(WATCH, database, VARINT_MAX_BYTES + key.len());
        put_bytes(&mut self.buffer, key);
        self.items += 1;
    }

    /// Makes the whole request run only if the key has this stamp beforehand. This is no item.
    pub fn require(&mut self, database: u8, key: &Bytes, stamp: Stamp) {
        self.begin_part(REQUIRE, database, VARINT_MAX_BYTES + key.len() + size_of::<Stamp>());
        put_bytes(&mut self.buffer, key);
        put_stamp(&mut self.buffer, stamp);
    }

    fn begin_part(&mut self, code: usize, database: u8, body_max_bytes: usize) {
        self.buffer.reserve(2 + VARINT_MAX_BYTES + body_max_bytes);
        if self.buffer.is_empty() {
            self.buffer.push(self.protocol);
        }
        put_varint(&mut self.buffer, code);
        self.buffer.push(database);
    }

    /// Whether nothing was added. A request with only conditions is not empty, since it can abort.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.items
    }

    /// Returns the size of the encoded parts so far.
    pub fn size_bytes(&self) -> usize {
        self.buffer.len()
    }

    pub fn may_write(&self) -> bool {
        self.may_write
    }

    pub fn has_scripts(&self) -> bool {
        self.has_scripts
    }

    pub fn finish(mut self) -> Bytes {
        if self.buffer.is_empty() {
            self.buffer.push(self.protocol);
        }
        self.buffer.into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedRequest {
    #[error("a Redis request is malformed")]
    Encoding,
    /// The sender may be of a later version.
    #[error("a Redis request has the unknown command number {0}")]
    UnknownCommand(usize),
}

#[derive(Clone, Debug)]
pub struct Request {
    resp3: bool,
    items: SmallVec<Item, 1>,
    /// The arguments of all items. Those of a command begin with its name.
    args: SmallVec<Bytes, 5>,
    conditions: Vec<Condition>,
    grants: Grants,
    may_block: bool,
}

pub struct RunReport {
    /// The encoded [`Outcome`](crate::Outcome).
    pub outcome: Result<Bytes, Stopped>,
    /// In the units of [`crate::Limits::work_max`].
    pub work: usize,
    /// Whether it has written a string or an element, and not only removed some.
    pub has_added: bool,
    /// Present if the request has to wait. Its outcome is then that of a timeout.
    pub awaited: Option<Vec<Awaited>>,
}

#[derive(Clone, Debug)]
struct Item {
    database: u8,
    /// `None` for a watch, whose only argument is its key.
    command: Option<&'static Command>,
    /// Indexes into [`Request::args`].
    args: Range<usize>,
}

#[derive(Clone, Debug)]
struct Condition {
    database: u8,
    key: Bytes,
    stamp: Stamp,
}

impl Request {
    /// Keys and arguments share the buffer. Memory grows only with what has been read from it.
    pub fn decode(bytes: Bytes) -> Result<Self, MalformedRequest> {
        let mut reader = Reader::new(&bytes);
        let resp3 = match reader.u8() {
            Some(RESP2) => false,
            Some(RESP3) => true,
            _ => return Err(MalformedRequest::Encoding),
        };
        let (items, args, conditions, grants, may_block) = Default::default();
        let mut request = Self { resp3, items, args, conditions, grants, may_block };
        while reader.remaining() > 0 {
            let part = match reader.varint().ok_or(MalformedRequest::Encoding)? {
                WATCH => request.decode_item(None, &mut reader),
                REQUIRE => request.decode_condition(&mut reader),
                GRANT => request.decode_grant(&mut reader),
                BLOCK => reader.database().map(|_| request.may_block = true),
                code => {
                    let command =
                        table::by_code(code).ok_or(MalformedRequest::UnknownCommand(code));
                    request.decode_item(Some(command?), &mut reader)
                }
            };
            part.ok_or(MalformedRequest::Encoding)?;
        }
        Ok(request)
    }

    fn decode_item(
        &mut self,
        command: Option<&'static Command>,
        reader: &mut Reader,
    ) -> Option<()> {
        let (database, start) = (reader.database()?, self.args.len());
        let count = match command {
            Some(command) => {
                self.args.push(Bytes::from_static(command.name.as_bytes()));
                reader.varint()?
            }
            None => 1,
        };
        for _ in 0..count {
            self.args.push(reader.bytes()?);
        }
        self.items.push(Item { database, command, args: start..self.args.len() });
        Some(())
    }

    fn decode_condition(&mut self, reader: &mut Reader) -> Option<()> {
        let database = reader.database()?;
        self.conditions.push(Condition { database, key: reader.bytes()?, stamp: reader.stamp()? });
        Some(())
    }

    fn decode_grant(&mut self, reader: &mut Reader) -> Option<()> {
        let database = reader.database()?;
        let mut right = |right| Some(if reader.u8()? == 1 { right } else { Rights::NONE });
        self.grants[usize::from(database)] = Some(right(Rights::READ)? | right(Rights::WRITE)?);
        Some(())
    }

    /// Equals [`RequestBuilder::may_write`].
    pub fn may_write(&self) -> bool {
        let args = |item: &Item| &self.args[item.args.clone()];
        self.items.iter().any(|item| item.command.is_some_and(|one| one.may_write_with(args(item))))
    }

    /// Returns its memory apart from the encoded bytes.
    pub fn decoded_bytes(&self) -> usize {
        size_of_val(&self.args[..])
            + size_of_val(&self.items[..])
            + size_of_val(&self.conditions[..])
    }

    /// Returns the number of its scripts.
    pub fn scripts(&self) -> usize {
        self.items.iter().filter(|item| item.command.is_some_and(Command::is_script)).count()
    }

    /// Returns what its client can do if it exceeds a limit.
    pub fn remedy(&self) -> String {
        let mut remedies =
            Vec::from_iter(self.items.iter().filter_map(|one| Some(one.command?.remedy)));
        remedies.extend((remedies.len() != 1).then_some(table::FEWER));
        remedies.sort_unstable();
        remedies.dedup();
        remedies.join("; or ")
    }

    /// Names the valid keys among its arguments, once for each use. Only a script and `SORT` can
    /// touch others.
    pub fn keys(&self) -> impl Iterator<Item = KeyUse> {
        let stamped = |database, key: &Bytes| KeyUse {
            database,
            key: key.clone(),
            needs_load: true,
            may_write: false,
        };
        let required = self.conditions.iter().map(move |one| stamped(one.database, &one.key));
        let watches = self.items.iter().filter(|item| item.command.is_none());
        let watched = watches.map(move |item| stamped(item.database, &self.args[item.args.start]));
        let of_commands = self.items.iter().filter_map(|item| {
            Some(item.command?.key_uses(item.database, &self.args[item.args.clone()]))
        });
        required.chain(watched).chain(of_commands.flatten()).filter(|used| is_valid_key(&used.key))
    }

    /// Runs the items in order.
    pub fn run(&self, keyspace: &mut dyn Keyspace, context: Context) -> RunReport {
        let holds = |Condition { database, key, stamp }: &Condition| {
            !is_valid_key(key) || keyspace.is_unchanged(*database, key, *stamp)
        };
        if !self.conditions.iter().all(holds) {
            let outcome = Ok(outcome::aborted());
            return RunReport { outcome, work: 0, has_added: false, awaited: None };
        }
        let reply = outcome::begin(self.items.len(), context.limits.reply_max_bytes, self.resp3);
        let mut call = Call::new(keyspace, (context, &self.grants), reply);
        call.may_block = self.may_block;
        // Any other error has become its item's reply.
        let result = self.items.iter().try_for_each(|item| self.run_item(item, &mut call));
        let result = result.and_then(|()| {
            call.published.iter().try_for_each(|one| outcome::add_message(&mut call.reply, one))
        });
        RunReport {
            work: call.data.work + call.reply.buffer.len() / BYTES_PER_WORK,
            has_added: call.data.has_added,
            awaited: call.awaited,
            outcome: match result {
                Err(CommandError::Stopped(reason)) => Err(reason),
                _ => Ok(outcome::finish(call.reply, call.hits, call.misses)),
            },
        }
    }

    fn run_item(&self, item: &Item, call: &mut Call) -> CommandResult {
        let args = &self.args[item.args.clone()];
        call.database = item.database;
        let Some(command) = item.command else {
            let mut stamp = call.stamp(&args[0]);
            if call.may_block {
                stamp = [stamp[0], call.popped_deadline_ms.unwrap_or(0), 0];
            }
            return outcome::add_stamp(&mut call.reply, stamp);
        };
        let start = outcome::begin_reply(&mut call.reply)?;
        let result = command.run(call, args);
        outcome::end_reply(&mut call.reply, start, result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{LIMITS, MemoryKeyspace, add, request, text};
    use crate::{Limits, Outcome, Reply};

    fn decoded(builder: RequestBuilder) -> Request {
        Request::decode(builder.finish()).unwrap()
    }

    #[test]
    fn encoding_is_stable_and_shared_by_the_keys() {
        let mut builder = RequestBuilder::new(true);
        assert!(builder.is_empty() && decoded(builder.clone()).items.is_empty());
        builder.require(1, &"r".into(), [0; 3]);
        assert!(!builder.is_empty() && builder.items == 0);
        builder.watch(2, &"w".into());
        assert!(!builder.may_write());
        add(&mut builder, 3, "SET k value");
        assert!(builder.may_write() && builder.len() == 2);
        let bytes = builder.finish();
        let tail = b"\x00\x02\x01w\x09\x03\x02\x01k\x05value";
        assert_eq!(bytes, [&b"\x03\x01\x01\x01r"[..], &[0; 24], tail].concat());
        let keys: Vec<_> = Request::decode(bytes.clone()).unwrap().keys().collect();
        let uses = keys.iter().map(|used| (used.database, used.needs_load, used.may_write));
        assert!(uses.eq([(1, true, false), (2, true, false), (3, false, true)]));
        assert!(keys.iter().all(|used| bytes.as_ptr_range().contains(&used.key.as_ptr())));
    }

    #[test]
    fn malformed_requests_are_refused() {
        let error = |bytes| Request::decode(Bytes::from_static(bytes)).unwrap_err();
        for bytes in [
            &b""[..],
            b"\x04",
            b"\x02\x08\x10\x01\x01k",
            b"\x02\x08\x00\x01\x02k",
            b"\x02\x08\x00\xff\xff\xff\xff\x0f",
            b"\x02\x08\x00\x01\xff\xff\xff\xff\xff\x01",
        ] {
            assert_eq!(error(bytes), MalformedRequest::Encoding, "{bytes:?}");
        }
        assert_eq!(error(b"\x02\xe8\x07\x00\x00"), MalformedRequest::UnknownCommand(1_000));
    }

    #[test]
    fn each_command_has_its_own_database_and_failure() {
        let mut builder = RequestBuilder::new(true);
        for (database, line) in [(1, "set k v"), (0, "get k"), (1, "get"), (1, "mget k l")] {
            add(&mut builder, database, line);
        }
        assert_eq!(
            text(MemoryKeyspace::new().replies(&decoded(builder))),
            "+OK _ -ERR wrong number of arguments for 'get' command *2 $1 v _"
        );
    }

    #[test]
    fn changed_stamp_aborts_the_whole_request() {
        let (mut keyspace, keys) = (MemoryKeyspace::new(), ["k", ""].map(Bytes::from));
        let mut builder = RequestBuilder::new(false);
        keys.iter().for_each(|key| builder.watch(0, key));
        let stamps = keyspace.replies(&decoded(builder));
        let mut builder = RequestBuilder::new(false);
        add(&mut builder, 0, "incr k");
        for (key, reply) in keys.iter().zip(stamps) {
            let Reply::Stamp(stamp) = reply else { panic!("{reply:?}") };
            builder.require(0, key, stamp);
        }
        let exec = decoded(builder);
        assert_eq!(text(keyspace.replies(&exec)), ":1");
        assert_eq!(keyspace.outcome(&exec), Outcome::Aborted);
        assert_eq!(keyspace.puts.len(), 1);
    }

    #[test]
    fn run_stops_at_the_reply_limit() {
        let mut keyspace = MemoryKeyspace::new();
        let limits = Limits { reply_max_bytes: 150, ..LIMITS };
        let request = request("set k v*64; mget k k k k; set later v");
        assert_eq!(keyspace.run(&request, limits), Err(Stopped::Reply));
        assert_eq!((keyspace.reads.len(), keyspace.puts.len()), (2, 1));
    }

    #[test]
    fn run_stops_when_it_has_copied_too_much() {
        let limits = Limits { copied_max_bytes: 150, ..LIMITS };
        let run = |lines: &str| {
            MemoryKeyspace::new().run(&request(&format!("set k v*60; {lines}")), limits).err()
        };
        assert_eq!(run("append k a; append k b; append k c"), Some(Stopped::Copying));
        assert_eq!(run("setrange k 0 v; setrange k 0 v; setrange k 0 v"), Some(Stopped::Copying));
        assert_eq!(
            run("append k a; expire k 9; expire k 9; persist k; rename k l; strlen l"),
            None
        );
    }

    #[test]
    fn only_lookups_for_the_client_are_hits_and_misses() {
        let lines = "incr k; set k 1 nx; del l; expire k 9; mget k l; ttl k; getset k 2; get ''";
        let replies = MemoryKeyspace::new().replies(&request(lines));
        assert_eq!((replies.hits, replies.misses), (3, 2));
    }
}
