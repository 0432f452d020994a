//! Reclaim (tombstone garbage collection): the only code that decides when a tombstone may be
//! erased.
//!
//! A tombstone that is erased while an older value can still arrive from anywhere brings that value
//! back. Time proves nothing about messages, so reclaim counts **generations**: all members reach a
//! generation before any begins the next, and everything that carries stored data is stamped with the
//! generation of who read it. [`Margins`] is the rule, [`next`] how a member comes by its generation,
//! [`Held`] what it tells of the fallback replicas that it keeps, [`Batch`] the way of some sets of one
//! partition from confirmation to erasure. Rows of contexts whose writes were all superseded go by the same
//! evidence: they keep the same carriers out as a tombstone does. `node/core/tests/model_reclaim` searches the rule on these very functions and
//! refutes what is weaker.
//!
//! # How it runs
//!
//! - **Generation** (`cluster/generations.rs`): every node stores the one that it has reached and gossips it with the
//!   document that it uses. It begins the next when all members were heard to have reached its own, under no newer
//!   document, and not more often than `reclaim.generation`. A new member begins with the highest that it heard from
//!   a majority of those that have one; until then it takes no data (`no_generation`). A node that the others left
//!   behind by two sets its data aside, begins anew as a new member does, and is rebuilt.
//! - **Stamps**: a request notes the generation before it reads or mints anything (`coordinator/plan.rs`), and all
//!   that it sends carries it in the head of its frame; an answer carries that of the node that read. What is
//!   stamped more than one generation below the receiver's own is refused (`replica/generation.rs`), judged under
//!   the lock of the key. So is what comes from a node that the document does not list. The sender reads its store
//!   again and sends anew.
//! - **Copies for others** are stored with the lowest stamp of what is in them. Each node tells until which
//!   generation it held copies of which stamps (`held.rs`), since a handoff goes out under a fresh stamp.
//! - **Erasing** (`background/reclaim/`, `replica/reclaim.rs`): owners lead a partition in turns of eight generations.
//!   The leader looks for sets that show nothing for `reclaim.min_age`, in order, a batch at a time. All owners
//!   confirm those that they hold exactly and durably; where they differ the copies are first made
//!   equal. Three generations
//!   after the last confirmation, and after the last copy that could hold an older value, every member having told
//!   so, all owners agree to show the sets to nobody any more, and then erase what is still exactly that.
//! - **Stripping** (`version/expiry.rs`): an expired key of a Redis database goes through all this twice. The first time,
//!   owners replace it by a plain tombstone instead of hiding and erasing it.
//! - **Rows of ended writers** (`version/prune.rs`): every start of a node that writes a key leaves a row in its
//!   context. A row whose writes were all superseded only keeps late carriers of them out, as a tombstone does, so
//!   it goes by the same confirmations, generations and reports, once a key has eight of them. Owners confirm that
//!   they have exactly that row as a spent one, not that they hold the same set: this stays true while clients
//!   write, so contexts of busy keys stay short too. Rows under the tag of a running owner stay: its next write
//!   counts on from them, and every owner refuses to lose its own.
//! - While a member is down nothing is erased; only expired values are freed (`version/expiry.rs`). `kvasir status`,
//!   `load.reclaim.heldUpBy` and `kvasir_reclaim_held_up` say which member it is and why. Replacing it ends that.
//!
//! Every member must have told until when it held copies, not only those that stand in, so that nobody erases before
//! all reached the third generation. Confirmations and reports name the epoch of the document rather than the
//! version of one partition, since who is a member matters to both. The agreement is forgotten after a minute, so
//! that an owner that hears no more shows its tombstones again. A row with a hole, a write of its actor that reached
//! no owner, goes as exactly the dots that it has: each dot is covered by itself, so that write lives where it comes
//! to light, with the row or without it. What it leaves open: a row with more than eight dots beyond holes stays.

pub mod batch;
pub mod begin;
pub mod held;
pub mod message;
pub mod parked;
pub mod rule;

pub use batch::{Batch, Due, Hold};
pub use begin::{Next, Seen, next, rejoin};
pub use held::Held;
pub use message::{Ask, Goes, Item, Say, Term, Why};
pub use parked::Parked;
pub use rule::{Margins, Report, Wait};
