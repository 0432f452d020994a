//! Checks `spec.config` with the parser that nodes of the operator's version use.

use kvasir_config::{ConfigError, UNAUTHENTICATED_VARIABLE};
use serde_json::json;

use super::{config, racks, workload};
use crate::crd::{FreeForm, KVCluster};

/// Returns why a node would refuse the configuration, beginning with the name of the setting.
pub fn error(cluster: &KVCluster) -> Option<String> {
    let template = workload::template(cluster, racks::from_spec(&cluster.spec).first()?);
    let variables = template["spec"]["containers"][0]["env"].as_array()?;
    let parse = |config: &FreeForm| {
        let environment = variables.iter().filter_map(|variable| {
            Some((variable["name"].as_str()?.to_owned(), variable["value"].as_str()?.to_owned()))
        });
        // The operator's opt-out is no reason to accept a Redis port without `spec.access`.
        let environment = environment.filter(|(name, _)| name != UNAUTHENTICATED_VARIABLE);
        kvasir_config::parse("spec.config", &config::text(config), &[], environment).err()
    };
    let error = parse(&cluster.spec.config)?;
    if let ConfigError::Invalid { field, reason } = error {
        // Further lines have commands for hosts.
        return Some(format!("spec.config.{field}: {}", reason.lines().next()?));
    }
    // The parser reports a line of a file that the user has never seen, so find the setting.
    let sections = cluster.spec.config.iter();
    let mut settings = sections.flat_map(|(section, settings)| {
        settings.as_object().into_iter().flatten().map(move |(key, value)| (section, key, value))
    });
    let named = settings.find_map(|(section, key, value)| {
        let alone = FreeForm::from_iter([(section.clone(), json!({key: value}))]);
        let ConfigError::Syntax { reason, .. } = parse(&alone)? else { return None };
        let reason = reason.rsplit_once(" at line ").map_or(&*reason, |(reason, _)| reason);
        Some(format!("spec.config.{section}.{key}: {reason}"))
    });
    Some(named.unwrap_or_else(|| error.to_string()))
}
