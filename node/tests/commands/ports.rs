//! Allocates loopback ports for test clusters that run concurrently, in threads or processes.

use std::net::TcpListener;

/// A base port for `kvasir dev` with up to nine nodes, reserved until this process exits.
pub fn free_base() -> u16 {
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port));
    let blocks = (10_000..16_800).step_by(400);
    for base in blocks.flat_map(|block| (block..block + 100).step_by(10)) {
        // Keep the tenth port bound as a lock, so that no other test takes a stopped node's ports.
        let Ok(lock) = bind(base + 9) else { continue };
        let mut ports =
            [0, 100, 200, 300].into_iter().flat_map(|role| base + role..base + role + 9);

        if ports.all(|port| bind(port).is_ok()) {
            std::mem::forget(lock);
            return base;
        }
    }
    panic!("no free ports on loopback");
}
