//! Resolves seed names. One name may resolve to every node, as a headless Service does.
//!
//! Dialing such a name reaches the first address, which may always be this node's own. So each
//! address becomes a separate seed. Names are resolved periodically, since pods restart with new
//! addresses.

use std::rc::Rc;
use std::time::Duration;

use super::control::Control;

const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(control: Rc<Control>) {
    loop {
        let mut seeds = Vec::new();
        for name in &control.configured_seeds {
            seeds.extend(control.net.resolve(name).await);
        }
        seeds.sort();
        seeds.dedup();
        if *control.seeds.borrow() != seeds {
            tracing::debug!(?seeds, "resolved seed addresses");
            control.gossip.borrow_mut().set_seeds(seeds.clone());
            control.seeds.replace(seeds);
        }
        tokio::time::sleep(RESOLVE_INTERVAL).await;
    }
}
