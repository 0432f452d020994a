//! `kvasir ring apply` and `cancel`: start or cancel an operation, and wait for it to finish.
//!
//! The plan is shown before anything is submitted. The receiving node plans again on the newest
//! cluster document, and the command prints a notice if the number of moves has changed.

use std::time::Duration;

use clap::Args;
use kvasir_admin_api::advice::LOST_MAJORITY;
use kvasir_admin_api::{OperationKind, OperationState, OperationStatus, RiskLevel, Status, routes};

use super::plan::{Change, plan_change, render_plan, request};
use super::progress::{OperationProgress, summary};
use super::{member_status, operations};
use crate::AdminTarget;
use crate::client::Client;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::sanitize;

/// Arguments of `kvasir ring apply`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir ring apply join 7c1d66f0
  kvasir ring apply leave 0b3f6c1e --yes
  kvasir ring apply replace 0b3f6c1e --by 7c1d66f0 --no-wait
  kvasir ring apply rebuild 0b3f6c1e --accept-loss
  kvasir ring apply join 5e0a41d2 --witness
  kvasir ring apply replicas 3
  kvasir ring apply replicas dc1=0,dc2=3
  kvasir ring apply update

Shows the plan, like `kvasir ring plan`, and asks for confirmation. Only one operation moves
data at a time; while it runs, others are rejected, except replace, rebuild and the leave of a
node that is down. Repeating one of those with --accept-loss lets it go on from the replicas that
are left. Ctrl-C stops waiting but does not cancel the operation.

Exit codes: 0 finished (with --no-wait: submitted); 1 rejected, failed, cancelled or not
confirmed; 4 unfinished after --wait, or no node responded (the operation continues).")]
pub struct ApplyArguments {
    /// The operation
    #[command(flatten)]
    pub change: Change,
    /// Skip the confirmation prompt
    #[arg(long, short)]
    pub yes: bool,
    /// Operation id, used by `cancel`; repeating an id refers to the same operation
    #[arg(long, value_name = "ID")]
    pub id: Option<String>,
    /// Wait options
    #[command(flatten)]
    pub wait_options: WaitOptions,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

/// Arguments of `kvasir ring cancel`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir ring cancel
  kvasir ring cancel join-7c1d66f0-1796058000

Replicas whose new owner already serves reads finish moving; the others stay where they are. A
finished operation cannot be cancelled: apply the opposite one. A cancelled `replicas` is followed
by another, which takes all partitions back to the old factors.")]
pub struct CancelArguments {
    /// Operation id [default: the running operation]
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Wait options
    #[command(flatten)]
    pub wait_options: WaitOptions,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

/// How long to wait for an operation.
#[derive(Debug, Clone, Args)]
pub struct WaitOptions {
    /// Return without waiting for the operation to finish
    #[arg(long, conflicts_with = "wait")]
    pub no_wait: bool,
    /// Maximum time to wait, such as 30s, 5m or 2h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = crate::duration)]
    pub wait: Duration,
}

/// Shows the plan, asks for confirmation, submits the operation and waits for it.
pub async fn apply(arguments: &ApplyArguments) -> Result<Exit, Failure> {
    let (client, change) = (arguments.admin.client()?, &arguments.change);
    let status = super::plan::status_for(&client, change).await?;
    let mut request = request(change, String::new(), &status)?;
    request.id = match &arguments.id {
        Some(id) => id.clone(),
        None => operations::id_for(request.kind, request.node),
    };
    request.validate().map_err(|problem| Failure::usage(problem.detail, "choose another --id"))?;
    let plan = plan_change(&client, change, &request).await?;
    request.accept_loss.clone_from(&plan.request.accept_loss);
    // With `-o json` the client does not sanitize responses, but the plan is still shown on the
    // terminal before the prompt.
    let text = match (sanitize::escaped_copy(&plan), sanitize::escaped_copy(&status)) {
        (Ok(plan), Ok(status)) => render_plan(&plan, &status, change.rate),
        (Err(error), _) | (_, Err(error)) => {
            return Err(Failure::error(
                format!("the plan cannot be escaped for display: {error}"),
                "report this as a bug",
            ));
        }
    };
    match arguments.admin.target.output {
        Format::Table => output::print_line(&text)?,
        Format::Json if !arguments.yes => eprintln!("{text}"),
        Format::Json => {}
    }
    if !arguments.yes && !confirm_plan(plan.risk.level)? {
        eprintln!("nothing was changed");
        return Ok(Exit::Error);
    }
    let posted = operations::post(&client, &request).await;
    let posted = posted.map_err(|failure| explain_lost_majority(failure, &status))?;
    let is_new = posted.request.id == request.id && !operations::has_ended(posted.state);
    let planned = plan.moves.len() + plan.removals.len();
    if is_new && posted.moves_total as usize != planned {
        eprintln!(
            "the cluster changed since the plan was made: {} replicas move instead of {}",
            posted.moves_total, planned
        );
    }
    let ended = wait_for_operation(&client, posted, &arguments.wait_options).await?;
    print_result(&arguments.admin, &ended)?;
    Ok(match ended.state {
        OperationState::Cancelled | OperationState::Failed => Exit::Error,
        _ => Exit::Ok,
    })
}

/// Replaces a timeout with an explanation if too few members are up to accept the operation.
fn explain_lost_majority(failure: Failure, status: &Status) -> Failure {
    match &status.cluster {
        Some(cluster) if failure.exit == Exit::Unavailable && status.lacks_majority() => {
            Failure::new(
                Exit::Unavailable,
                format!(
                    "the operation was not confirmed: it needs a majority, and {} of {} members are \
                 up. It may still start when the others return",
                    cluster.members_up, cluster.members
                ),
                match &status.recovery {
                    Some(request) => {
                        format!("bring the others back, or run `{}`", request.command())
                    }
                    None => format!("bring the other members back; {LOST_MAJORITY}"),
                },
            )
        }
        _ => failure,
    }
}

pub async fn cancel(arguments: &CancelArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    let id = match &arguments.id {
        Some(id) => id.clone(),
        None => only_running_operation(&member_status(&client, routes::STATUS).await?)?,
    };
    let cancelling = operations::cancel(&client, &id).await?;
    let ended = wait_for_operation(&client, cancelling, &arguments.wait_options).await?;
    print_result(&arguments.admin, &ended)?;
    if ended.request.kind == OperationKind::Replicas {
        let running = member_status(&client, routes::STATUS).await?.operations;
        if let Some(undo) =
            running.into_iter().find(|next| Some(next.posted_epoch) == ended.ended_epoch)
        {
            eprintln!("going back to the old factors");
            let undone = wait_for_operation(&client, undo, &arguments.wait_options).await?;
            eprintln!("{}", sanitize::escaped(&summary(&undone)));
        }
    }
    // It is an error if the operation finished before the cancellation took effect.
    let cancelled = ended.state == OperationState::Cancelled || !operations::has_ended(ended.state);
    Ok(if cancelled { Exit::Ok } else { Exit::Error })
}

/// Returns the ID of the running operation. Fails unless there is exactly one.
fn only_running_operation(status: &Status) -> Result<String, Failure> {
    let all = status.operations.iter();
    let running: Vec<_> = all.filter(|operation| !operations::has_ended(operation.state)).collect();
    match &running[..] {
        [running] => Ok(running.request.id.clone()),
        [] => Err(Failure::new(
            Exit::NotFound,
            "no ring operation is running",
            "`kvasir ring status` lists finished operations",
        )),
        several => {
            let ids: Vec<&str> =
                several.iter().map(|operation| operation.request.id.as_str()).collect();
            Err(Failure::usage(
                format!("{} operations are running; specify one", several.len()),
                ids.join(" or "),
            ))
        }
    }
}

/// Waits for the operation to end, unless `--no-wait` is given. Ctrl-C stops only the waiting.
pub(super) async fn wait_for_operation(
    client: &Client,
    posted: OperationStatus,
    wait_options: &WaitOptions,
) -> Result<OperationStatus, Failure> {
    if wait_options.no_wait || operations::has_ended(posted.state) {
        return Ok(posted);
    }
    let (id, kind) = (posted.request.id, posted.request.kind);
    let mut progress = OperationProgress::new();
    let ended = operations::watch(client, &id, wait_options.wait, |status| progress.show(status));
    tokio::select! {
        ended = ended => ended,
        _ = tokio::signal::ctrl_c() => Err(Failure::new(
            Exit::Unavailable,
            format!("operation {id} is still running"),
            operations::still_running_hint(&id, Some(kind)),
        )),
    }
}

fn print_result(admin: &AdminTarget, status: &OperationStatus) -> Result<(), Failure> {
    match admin.target.output {
        Format::Json => output::print_json(status),
        Format::Table => output::print_line(&format!("\n{}", summary(status))),
    }
}

fn confirm_plan(risk: RiskLevel) -> Result<bool, Failure> {
    let warning = if risk == RiskLevel::High { "the risk is HIGH. " } else { "" };
    output::confirm(&format!("\n{warning}apply this plan?"))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use clap::Parser;
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        apply: ApplyArguments,
    }

    #[derive(Parser)]
    struct CancelLine {
        #[command(flatten)]
        cancel: CancelArguments,
    }

    type RequestLog = Rc<RefCell<Vec<String>>>;

    /// Serves one connection as an admin port with a running operation `j`, which ends once it is
    /// cancelled.
    async fn serve_admin(listener: TcpListener, requests: RequestLog) {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                    return;
                }
            }
            let request = head.split(" HTTP/1.1").next().unwrap().to_owned();
            let state =
                if request.starts_with("GET /v1/operations") { "cancelled" } else { "running" };
            let node = "0b0b0b0b-0b0b-0b0b-0b0b-0b0b0b0b0b0b";
            let operation = json!({
                "request": {"id": "j", "kind": "join", "node": node},
                "state": state, "postedEpoch": 4, "movesTotal": 40, "movesDone": 2, "movedBytes": 9,
            });
            let status = json!({
                "safety": {"verdict": "safe", "sentence": "every copy is up"},
                "answeredBy": node, "serverVersion": "0.1.0",
                "partitions": {"total": 2, "whole": 2, "underReplicated": 0, "noQuorum": 0, "noOwner": 0,
                    "unreadable": 0, "unwritable": 0, "moving": 0, "byCopies": {"3": 2}},
                "nodes": [], "operations": [operation],
            });
            let body = if request == "GET /v1/status" { status } else { operation }.to_string();
            requests.borrow_mut().push(request);
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await.unwrap();
        }
    }

    #[test]
    fn cancel_finds_running_operation_and_waits_for_it() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let requests = RequestLog::default();
            tokio::task::spawn_local(serve_admin(listener, requests.clone()));
            let line = CancelLine::try_parse_from(["cancel", "--admin", &url]).unwrap();
            assert_eq!(cancel(&line.cancel).await, Ok(Exit::Ok));
            let all = ["GET /v1/status", "DELETE /v1/operations/j", "GET /v1/operations/j"];
            assert_eq!(*requests.borrow(), all);
        });
    }

    #[test]
    fn apply_arguments_are_parsed_and_validated() {
        let parse = |line: &str| Line::try_parse_from(line.split(' ')).map(|line| line.apply);
        let leave = parse("apply leave 0b3f --yes --wait 5m").unwrap();
        assert!(leave.yes && leave.wait_options.wait == Duration::from_secs(300));
        assert_eq!(leave.change.node.as_deref(), Some("0b3f"));
        let replace = parse("apply replace 0b --by 7c --no-wait").unwrap();
        assert!(replace.wait_options.no_wait && replace.change.by.as_deref() == Some("7c"));
        let rebuild = parse("apply rebuild 0b").unwrap();
        assert_eq!(rebuild.change.kind, super::super::plan::Kind::Rebuild);
        for invalid in ["apply", "apply join", "apply replace 0b", "apply rebuild", "apply grow 1"]
        {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
