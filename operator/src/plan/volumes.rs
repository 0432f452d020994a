//! Volumes: they grow with the spec, and go with the resource only where the spec says so.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::refusal::Refusal;
use super::step::Step;
use crate::crd::{Keep, Rack};
use crate::render::compare::amount;
use crate::render::{self, metadata};
use crate::snapshot::{ObjectName, Snapshot};

/// Steps that bring the claims to what the spec says.
pub fn upkeep(seen: &Snapshot) -> Vec<Step> {
    let spec = &seen.cluster.spec;
    let goes_too = spec.storage.retention.when_deleted == Keep::Delete;
    let racks = render::racks::of(spec);
    let wanted_metadata = render::volume_metadata(&seen.cluster);
    let mut steps = Vec::new();
    for volume in seen.volumes.values().filter(|volume| !volume.deleting) {
        let (name, uid) = (volume.name.clone(), volume.uid.clone());
        // One of a rack that the spec does not name any more stays as it is until its node has left.
        let rack = racks.iter().find(|rack| rack.name == volume.rack);
        let size = rack.map_or(&volume.requested, |rack| render::racks::volume_size(spec, rack));
        let small = match (amount(&volume.requested.0), amount(&size.0)) {
            (Some(has), Some(wanted)) => has < wanted,
            _ => false,
        };
        // A claim may be bound only when its pod has a worker, and none grows before that.
        let mut pods = seen.pods.values().filter(|pod| !pod.worker.is_empty());
        if small && pods.any(|pod| pod.volume == volume.name) {
            let (name, uid, size) = (name.clone(), uid.clone(), size.0.clone());
            steps.push(Step::GrowVolume { name, uid, size });
        }
        if let Some(patch) = metadata::patch(&volume.metadata, &wanted_metadata) {
            let object = ObjectName::new("PersistentVolumeClaim", &name);
            steps.push(Step::SetMetadata { object, uid: uid.clone(), patch: Box::new(patch) });
        }
        if volume.owned != goes_too {
            steps.push(Step::OwnVolume { name, uid, owned: goes_too });
        }
    }
    steps
}

/// A volume that is not as large as it asks for: the request was taken, and carrying it out takes time or fails.
pub fn growing(seen: &Snapshot) -> Option<Refusal> {
    let mut volumes = seen.volumes.values().filter(|volume| !volume.deleting);
    volumes.find_map(|volume| {
        let has = volume.capacity.as_ref()?;
        let small = amount(&has.0)? < amount(&volume.requested.0)?;
        let why = match volume.resize.as_str() {
            "" => "expansion is in progress",
            why => why,
        };
        small.then(|| Refusal::VolumeGrows {
            volume: volume.name.clone(),
            has: has.0.clone(),
            wanted: volume.requested.0.clone(),
            why: why.to_owned(),
        })
    })
}

/// What the smallest volume of those that `spec.storage` is about asks for.
pub fn smallest(seen: &Snapshot) -> Option<Quantity> {
    let racks = render::racks::of(&seen.cluster.spec);
    let own = |rack: &Rack| rack.storage.as_ref().is_some_and(|storage| storage.size.is_some());
    let apart = |name: &str| racks.iter().any(|rack| rack.name == name && own(rack));
    let volumes = seen.volumes.values();
    let volumes = volumes.filter(|volume| !volume.deleting && !apart(&volume.rack));
    let sizes =
        volumes.filter_map(|volume| Some((amount(&volume.requested.0)?, &volume.requested)));
    sizes.min_by_key(|(amount, _)| *amount).map(|(_, size)| size.clone())
}
