//! `kvasir ring recover`: shows what going on without some members costs, and does it.

use std::time::Duration;

use clap::Args;
use hyper::Method;
use kvasir_admin_api::text::{factors, named, nodes};
use kvasir_admin_api::{OperationState, RecoverRequest, RecoveryPlan, routes};

use super::apply::{WaitOptions, wait_for_operation};
use super::operations::send_json;
use super::plan::{require_member, resolve};
use super::{get_json, member_status};
use crate::AdminTarget;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::sanitize::escaped;

/// The node waits for lost and silent members before it responds.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// Arguments of `kvasir ring recover`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir ring recover --lost 0b3f6c1e,7c1d66f0 --accept-loss
  kvasir ring recover --trust-volumes

`kvasir status` prints the command when the cluster needs it. Every other member must be up, and no
lost one may respond. Shows the plan and asks for confirmation. The survivors then serve at once,
and the command waits until they have merged their replicas. A recovery cannot be undone.

Exit codes: 0 recovered; 1 refused or not confirmed; 4 a survivor did not respond, or the merge is
unfinished after --wait (it continues).")]
pub struct RecoverArguments {
    /// Members to give up for good, by id, id prefix or machine
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', num_args = 1..)]
    pub lost: Vec<String>,
    /// Go on even if acknowledged writes may exist only on the lost members
    #[arg(long)]
    pub accept_loss: bool,
    /// Use volumes that were restored from snapshots; later writes are lost
    #[arg(long)]
    pub trust_volumes: bool,
    /// Show the plan without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long, short)]
    pub yes: bool,
    /// Wait options
    #[command(flatten)]
    pub wait_options: WaitOptions,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

pub async fn recover(arguments: &RecoverArguments) -> Result<Exit, Failure> {
    let RecoverArguments { accept_loss, trust_volumes, ref admin, .. } = *arguments;
    let client =
        AdminTarget { timeout: admin.timeout.max(TIMEOUT_MIN), ..admin.clone() }.client()?;
    let status = member_status(&client, routes::STATUS).await?;
    require_member(&status)?;
    let names = arguments.lost.iter().map(|name| name.trim()).filter(|name| !name.is_empty());
    let lost = names.map(|name| resolve(name, false, &status)).collect::<Result<_, _>>()?;
    let request = RecoverRequest { lost, accept_loss, trust_volumes };
    let post = |query| {
        send_json::<_, RecoveryPlan>(
            &client,
            Method::POST,
            format!("{}{query}", routes::RECOVER),
            Some(&request),
        )
    };
    let say = |line: &str| match admin.target.output {
        Format::Table => output::print_line(line),
        Format::Json => {
            eprintln!("{}", escaped(line));
            Ok(())
        }
    };
    let mut plan = post("?dryRun=true").await?;
    let before = status.cluster.map(|cluster| cluster.replication).unwrap_or_default();
    describe(&plan, &request, &factors(&before)).iter().try_for_each(|line| say(line))?;
    if plan.needed && !arguments.dry_run {
        if plan.loses_writes && !accept_loss {
            let message = "acknowledged writes may be lost, so nothing was changed";
            return Err(Failure::error(message, "bring those nodes back, or add --accept-loss"));
        }
        if !arguments.yes && !output::confirm("\nthis cannot be undone. recover?")? {
            eprintln!("nothing was changed");
            return Ok(Exit::Error);
        }
        plan = post("").await?;
        say(
            "recovered: the survivors serve again. Keep them all up until their replicas are merged",
        )?;
        if before.iter().any(|(name, factor)| plan.replication.get(name) < Some(factor)) {
            say(&format!(
                "to grow back, join new nodes with --no-data, then run `kvasir ring apply replicas {}`",
                factors(&before)
            ))?;
        }
    }
    if let Some(id) = plan.operation.as_ref().filter(|_| !arguments.dry_run) {
        let running = get_json(&client, &routes::fill(routes::OPERATION, &[id.as_bytes()])).await?;
        if wait_for_operation(&client, running, &arguments.wait_options).await?.state
            == OperationState::Done
        {
            say("all replicas are merged")?;
        }
    }
    if admin.target.output == Format::Json {
        output::print_json(&plan)?;
    }
    Ok(Exit::Ok)
}

fn describe(plan: &RecoveryPlan, request: &RecoverRequest, before: &str) -> Vec<String> {
    if !plan.needed {
        return vec![
            "nothing to recover from: every member responds, and none was rolled back".to_owned(),
        ];
    }
    let mut lines = vec![
        format!("going on: {}", nodes(&plan.survivors)),
        format!("replicas: {before} before, {} afterwards", factors(&plan.replication)),
    ];
    lines.extend(plan.changed_levels.iter().map(|change| format!("levels: {change}")));
    if !plan.loss.nodes.is_empty() {
        lines.push(format!("loss: replicas on {}", nodes(&plan.loss.nodes)));
    }
    let effects = [
        (
            &plan.loss.local_writes,
            "atomic and strict quorum writes are kept; others that only they had are lost",
        ),
        (
            &plan.loss.quorum_writes,
            "any write that only they had is lost; locks and counters may go back",
        ),
        (&plan.loss.no_replica, "NO REPLICA IS LEFT; all keys are lost, unless you have a backup"),
    ];
    for (partitions, effect) in effects.into_iter().filter(|(partitions, _)| !partitions.is_empty())
    {
        lines.push(format!("  {}: {effect}", named("partition", partitions)));
    }
    if request.trust_volumes {
        lines.push("volumes: writes since the oldest snapshot may be lost, and keys deleted since may return".to_owned());
    }
    if !request.lost.is_empty() {
        lines.push(format!(
            "fencing: {} will stop for good on any contact with the survivors",
            nodes(&request.lost)
        ));
        lines.push("  A node that runs but stays cut off cannot be fenced, and may acknowledge writes that".to_owned());
        lines.push(
            "  this cluster never sees. Stop it, or disconnect its clients, first.".to_owned(),
        );
        lines.push(
            "  If these survivors run on copies of volumes, this would fence the original cluster:"
                .to_owned(),
        );
        lines.push("  first restart them with `kvasir serve --clone NAME`.".to_owned());
    }
    lines
}
