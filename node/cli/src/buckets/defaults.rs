//! `kvasir bucket defaults`: shows or changes the consistency levels of undeclared buckets.

use clap::Args;
use hyper::Method;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::text::named;
use kvasir_admin_api::{DocumentPut, DocumentResponse, routes};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{Document, SettingsChange, TokenSecret};
use serde_json::json;

use crate::AdminTarget;
use crate::client::{ApiRequest, Client};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};

/// A running operation changes the cluster document several times a second.
const CONFLICTS_MAX: u32 = 20;

/// Arguments of `kvasir bucket defaults`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir bucket defaults
  kvasir bucket defaults -r local_quorum -w local_quorum

Declared buckets keep their levels, and a Redis database is declared by its first command: change
those with `kvasir bucket set`. Uses the admin port; a change requires `cluster: operate`.")]
pub struct Defaults {
    /// Read consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub r: Option<ConsistencyLevel>,
    /// Write consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub w: Option<ConsistencyLevel>,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

pub async fn run(arguments: &Defaults) -> Result<Exit, Failure> {
    let change = SettingsChange { r: arguments.r, w: arguments.w, ..SettingsChange::default() };
    let document = apply(&arguments.admin.client()?, &change).await?;
    if arguments.admin.target.output == Format::Json {
        return output::print_json(&document.defaults).map(|()| Exit::Ok);
    }
    let (r, w) = (document.defaults.r, document.defaults.w);
    output::print_line(&format!("undeclared buckets use r={r} and w={w}"))?;
    let others = document.buckets.iter().filter(|(_, own)| (own.r, own.w) != (r, w));
    let others = Vec::from_iter(others.map(|(name, _)| name));
    if !others.is_empty() {
        let buckets = named("bucket", others);
        output::print_line(&format!(
            "other levels apply to {buckets}; to change that: kvasir bucket set BUCKET -r {r} -w {w}"
        ))?;
    }
    Ok(Exit::Ok)
}

/// Returns a cluster document in which the change is in effect.
async fn apply(client: &Client, change: &SettingsChange) -> Result<Document, Failure> {
    let mut conflicts = 0;
    loop {
        let next = next_document(client).await?;
        let defaults = change.apply_to(&next.defaults);
        if defaults == next.defaults {
            return Ok(next);
        }
        let checked = defaults.validate(&next.replication);
        checked.map_err(|error| Failure::usage(error.to_string(), "choose a lower level"))?;
        let proposed = Document { defaults, ..next };
        let parent_hash = proposed.parent_hash.map(|hash| hash.to_string()).unwrap_or_default();
        let put = DocumentPut { parent_hash, document: json!(proposed) };
        let request = ApiRequest {
            method: Method::PUT,
            headers: vec![("content-type", "application/json".to_owned())],
            body: json!(put).to_string().into(),
            ..ApiRequest::get(routes::DOCUMENT)
        };
        match client.send(&request).await? {
            reply if reply.status == 200 => return Ok(proposed),
            reply if reply.is_problem(code::STALE_PARENT) && conflicts < CONFLICTS_MAX => {
                conflicts += 1
            }
            reply => return Err(Failure::from(&reply)),
        }
    }
}

/// Returns an unchanged successor of the newest cluster document.
async fn next_document(client: &Client) -> Result<Document, Failure> {
    let reply = client.send(&ApiRequest::get(routes::DOCUMENT)).await?;
    if reply.status != 200 {
        return Err(Failure::from(&reply));
    }
    // Not parsed by the client, which escapes names for display.
    let parse = || {
        let mut newest: DocumentResponse = serde_json::from_slice(&reply.body).ok()?;
        // The secret may be hidden. The node puts it back in place of zeros.
        *newest.document.get_mut("tokenSecret")? = json!(TokenSecret([0; 32]));
        let (epoch, parent_hash) = (newest.epoch + 1, newest.hash.parse().ok());
        Some(Document { epoch, parent_hash, ..newest.parse().ok()? })
    };
    parse().ok_or_else(|| {
        let message = format!("cannot read the cluster document of {}", reply.server);
        Failure::error(message, "check that `kvasir version` matches the nodes")
    })
}
