//! Sorted-set commands. `members` has those that name their members, `ranges` those that select
//! them by rank, score or name, and `combine` those on several keys.

mod combine;
mod members;
mod ranges;

pub use combine::{zdiff, zinter, zintercard, zunion};
pub use members::{zadd, zcard, zincrby, zmscore, zrandmember, zrank, zrem, zrevrank, zscore};
pub use ranges::{
    zcount, zlexcount, zpopmax, zpopmin, zrange, zrangebylex, zrangebyscore, zremrangebylex,
    zremrangebyrank, zremrangebyscore, zrevrange, zrevrangebylex, zrevrangebyscore, zscan,
};
