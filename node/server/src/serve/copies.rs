//! Keeps a copy of a data directory from disturbing its original. Peers may prefer the copy to the
//! original, so it must find out before it gossips with them.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kvasir_core::id::{ClusterId, NodeId};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, timeout_at};

use super::node::{self, StartError};
use super::volume;
use crate::cluster::installation::{self, Installation};
use crate::cluster::location::{self, PossibleCopy, Relocation, VolumeLocation};
use crate::cluster::{feature_level, identity, seeds, survivor};
use crate::config::{Config, INSTALLATION_VARIABLE};
use crate::edge::bounds;
use crate::peer::{Hello, LocalHello, Peers};
use crate::small_files::{SmallFiles, lock_store};
use crate::world::World;

/// An original that has not responded by then counts as stopped.
const ORIGINAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Every restart may wait this long, since a witness takes as long to give up on a stopped node.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(500);
const STORED_WITNESSES_MAX: usize = 5;
/// The value of `--moved-from` that matches every address.
const ANYWHERE: &str = "anywhere";

/// What the user says about the origin of the data directory.
pub struct VolumeOrigin {
    /// The name of the copy of a cluster that the directory is for.
    pub clone_name: Option<String>,
    /// The peer address from which the directory was moved, or `anywhere`.
    pub moved_from: Option<String>,
    /// Whether the seeds were started with this node, so that they cannot be an original.
    pub has_own_seeds: bool,
}

/// Gives the volume a new identity if `origin` or the environment says that it is a copy. Refuses it
/// if its node still runs, or if it is somewhere else without an explanation. Returns a change of
/// location that only the cluster can confirm.
pub(super) async fn check(
    config: &Config,
    world: &World,
    origin: &VolumeOrigin,
) -> Result<Option<Relocation>, StartError> {
    let dir = &config.node.data_dir;
    let (world, _) = &volume::open(config, world);
    let files = volume::data_directory(dir, world)?;
    let _lock = lock_store(&*world.disk, &dir.join("store"))?;
    let last = location::load(&files);
    let clone_name = origin.clone_name.clone().or(last.clone().and_then(|last| last.clone_name));
    let here = current_location(config, clone_name)?;
    let change = last.clone().map(|last| Relocation { last, here: here.clone() });
    let change = change.filter(|_| !origin.has_own_seeds && membership(&files).is_some());
    if let Some(change) = change.as_ref().filter(|change| change.clones_the_original()) {
        return Err(PossibleCopy::NotACopy(change.last.clone().into()).into());
    }
    let managed = std::env::var(INSTALLATION_VARIABLE).ok().map(Installation::Managed);
    let is_managed = managed.is_some();
    if let Some(installation) = origin.clone_name.clone().map(Installation::Clone).or(managed) {
        installation::enter(&files, &installation)?;
    }
    if let Some((change, member)) = change.zip(membership(&files)) {
        let witnesses =
            if is_managed { Vec::new() } else { witnesses(config, &files, member.node) };
        check_original(config, world, &member, (&change.last.address, &witnesses)).await?;
        let moved_from = origin.moved_from.as_deref();
        let is_explained = is_managed
            || change.is_new_clone()
            || moved_from.is_some_and(|from| from == change.last.address || from == ANYWHERE)
            || (member.is_alone && config.node.seeds.is_empty());
        if !is_explained && change.is_far() {
            return Err(PossibleCopy::Elsewhere(change.into()).into());
        }
        if !is_explained && change.may_be_another_host() {
            return Ok(Some(change));
        }
    }
    if last.as_ref() != Some(&here) {
        location::store(&files, &here).map_err(identity::IdentityError::from)?;
    }
    Ok(None)
}

/// Returns the seeds and some stored addresses of other members. They know where a node has moved.
fn witnesses(config: &Config, files: &SmallFiles, me: NodeId) -> Vec<String> {
    let stored = seeds::load_peers(files).into_iter().filter(|(node, _)| *node != me);
    let others = stored.map(|(_, address)| address).filter(|at| !config.node.seeds.contains(at));
    config.node.seeds.iter().cloned().chain(others.take(STORED_WITNESSES_MAX)).collect()
}

struct Membership {
    cluster: ClusterId,
    node: NodeId,
    is_alone: bool,
}

/// Returns `None` also for a member file that cannot be read, which opening the volume reports.
fn membership(files: &SmallFiles) -> Option<Membership> {
    let state = identity::load_state(files).ok()??;
    let document = state.chosen?;
    let is_alone = document.members.len() == 1;
    Some(Membership { cluster: document.cluster_id, node: state.node, is_alone })
}

fn current_location(
    config: &Config,
    clone_name: Option<String>,
) -> Result<VolumeLocation, StartError> {
    let dir = &config.node.data_dir;
    let failed = |error| StartError::Directory { path: dir.display().to_string(), error };
    Ok(VolumeLocation {
        address: node::addresses(config).peer,
        machine: config.node.machine.clone(),
        path: dir.canonicalize().map_err(failed)?.display().to_string(),
        inode: dir.metadata().map_err(failed)?.ino(),
        clone_name,
    })
}

/// Fails if the node responds at its last address, or to one of the witnesses. This process does not
/// listen yet and holds the directory's lock, so any response comes from another directory.
async fn check_original(
    config: &Config,
    world: &World,
    member: &Membership,
    (address, witnesses): (&str, &[String]),
) -> Result<(), PossibleCopy> {
    // Under a random ID, so that the cluster does not see a duplicate process.
    let requester = NodeId::from_random(&mut SmallRng::seed_from_u64(!world.seed));
    let me = LocalHello::new(Hello { cluster: member.cluster, ..Hello::blank(requester, 0, 0) });
    let peers =
        Peers::new(world.net.clone(), me, bounds::pool(config), Default::default(), world.seed);
    let (node, start) = (member.node, Instant::now());
    let ask_witness = async |witness: &String| {
        let deadline = start + WITNESS_TIMEOUT;
        let addresses = timeout_at(deadline, world.net.resolve(witness)).await.ok()?;
        let asked = addresses.iter().map(|at| survivor::reaches(&peers, at, node, deadline));
        join_all(asked).await.contains(&true).then(|| witness.clone())
    };
    let direct =
        feature_level::ask_address(&peers, (Some(node), address), start + ORIGINAL_TIMEOUT);
    let (response, reached) = join(direct, join_all(witnesses.iter().map(ask_witness))).await;
    peers.close();
    match (response, reached.into_iter().flatten().next()) {
        (Some(_), _) => Err(PossibleCopy::OriginalRuns(format!("at {address}"))),
        (None, Some(witness)) => {
            Err(PossibleCopy::OriginalRuns(format!("where {witness} reaches it")))
        }
        (None, None) => Ok(()),
    }
}
