//! The small files without which a node does not start, and what to do if one is corrupted. The node
//! and `kvasir recover` give the same advice.

/// The one file that can be given up. Without it the volume looks rolled back, which peers detect.
pub const MARKS: &str = "marks";

/// The files of the data directory that a node refuses to start with if they are corrupted. Each
/// but [`MARKS`] holds a promise to other nodes, or says which of the stored data is valid.
pub const ESSENTIAL: [&str; 9] = [
    "member",
    MARKS,
    "generation",
    "tenures",
    "handovers",
    "put-back",
    "rounds",
    "fences",
    "installation",
];

/// What brings a node back that has lost an essential file other than [`MARKS`].
pub const REPLACE_NODE: &str = "move the contents of the data directory elsewhere, start the node \
    again, and run the `kvasir ring apply replace` that `kvasir status` then prints. If no other \
    node has its data, restore a snapshot of the volume or a backup instead";
