//! `kvasir ring apply` and `cancel`: carry a change out, or take one back, and watch it to its end.
//!
//! The plan is shown before anything is posted. What is posted is planned again by the node that takes it, on
//! the newest document: where the cluster changed in between, the command says so.

use std::time::Duration;

use clap::Args;
use kvasir_core::admin_api::{OperationState, OperationStatus, RiskLevel, Status, routes};

use super::advice::LOST_MAJORITY;
use super::plan::{Change, drawn, planned, request};
use super::progress::{Progress, sentence};
use super::{ask, operate};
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
  kvasir ring apply rebuild 0b3f6c1e

Shows the plan, like `kvasir ring plan`, and asks for confirmation. Only one operation moves
data at a time; while it runs, others are rejected, except replace and rebuild. Ctrl-C stops
waiting but does not cancel the operation.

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
    pub watching: Watching,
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
finished operation cannot be cancelled: apply the opposite one.")]
pub struct CancelArguments {
    /// Operation id [default: the running operation]
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Wait options
    #[command(flatten)]
    pub watching: Watching,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

/// How long to wait for an operation.
#[derive(Debug, Clone, Args)]
pub struct Watching {
    /// Return without waiting for the operation to finish
    #[arg(long, conflicts_with = "wait")]
    pub no_wait: bool,
    /// Maximum time to wait, such as 30s, 5m or 2h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = crate::duration)]
    pub wait: Duration,
}

/// Shows the plan, asks, posts and watches.
pub async fn apply(arguments: &ApplyArguments) -> Result<Exit, Failure> {
    let (client, change) = (arguments.admin.client()?, &arguments.change);
    let status: Status = ask(&client, routes::STATUS).await?;
    let mut request = request(change, String::new(), &status)?;
    request.id = match &arguments.id {
        Some(id) => id.clone(),
        None => operate::id_for(request.kind, request.node),
    };
    request.validate().map_err(|problem| Failure::usage(problem.detail, "choose another --id"))?;
    let plan = planned(&client, &request).await?;
    // People see it with `-o json` as well, before they are asked.
    let text = match (sanitize::copy(&plan), sanitize::copy(&status)) {
        (Ok(plan), Ok(status)) => drawn(&plan, &status, change.rate),
        (Err(error), _) | (_, Err(error)) => {
            return Err(Failure::error(
                format!("the request cannot be encoded as JSON: {error}"),
                "report this as a bug",
            ));
        }
    };
    match arguments.admin.target.output {
        Format::Table => output::say(&text)?,
        Format::Json if !arguments.yes => eprintln!("{text}"),
        Format::Json => {}
    }
    if !arguments.yes && !agreed(plan.risk.level)? {
        eprintln!("nothing was changed");
        return Ok(Exit::Error);
    }
    let posted = operate::post(&client, &request).await;
    let posted = posted.map_err(|failure| explain_lost_majority(failure, &status))?;
    if !operate::is_over(posted.state) && posted.moves_total as usize != plan.moves.len() {
        eprintln!(
            "the cluster changed since the plan was made: {} replicas move instead of {}",
            posted.moves_total,
            plan.moves.len()
        );
    }
    let ended = watched(&client, posted, &arguments.watching).await?;
    say(&arguments.admin, &ended)?;
    Ok(match ended.state {
        OperationState::Cancelled | OperationState::Failed => Exit::Error,
        _ => Exit::Ok,
    })
}

/// Without a majority the request times out, and the timeout does not name the cause.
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
                format!("bring the other members back; {LOST_MAJORITY}"),
            )
        }
        _ => failure,
    }
}

/// Takes a change back and watches it to its end.
pub async fn cancel(arguments: &CancelArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    let id = match &arguments.id {
        Some(id) => id.clone(),
        None => only_one(&ask(&client, routes::STATUS).await?)?,
    };
    let told = operate::take_back(&client, &id).await?;
    let ended = watched(&client, told, &arguments.watching).await?;
    say(&arguments.admin, &ended)?;
    // It may have reached its end in the moment before.
    let taken_back = ended.state == OperationState::Cancelled || !operate::is_over(ended.state);
    Ok(if taken_back { Exit::Ok } else { Exit::Error })
}

/// The change that runs, if it is one.
fn only_one(status: &Status) -> Result<String, Failure> {
    let all = status.operations.iter();
    let running: Vec<_> = all.filter(|one| !operate::is_over(one.state)).collect();
    match &running[..] {
        [running] => Ok(running.request.id.clone()),
        [] => Err(Failure::new(
            Exit::NotFound,
            "no ring operation is running",
            "`kvasir ring status` lists finished operations",
        )),
        several => {
            let ids: Vec<&str> = several.iter().map(|one| one.request.id.as_str()).collect();
            Err(Failure::usage(
                format!("{} operations are running; specify one", several.len()),
                ids.join(" or "),
            ))
        }
    }
}

/// Watches until it is over, unless that is not wanted. An interrupt ends the watching alone.
async fn watched(
    client: &Client,
    posted: OperationStatus,
    watching: &Watching,
) -> Result<OperationStatus, Failure> {
    if watching.no_wait || operate::is_over(posted.state) {
        return Ok(posted);
    }
    let id = posted.request.id;
    let mut progress = Progress::begin();
    let ended = operate::watch(client, &id, watching.wait, |status| progress.show(status));
    tokio::select! {
        ended = ended => ended,
        _ = tokio::signal::ctrl_c() => Err(Failure::new(
            Exit::Unavailable,
            format!("operation {id} is still running"),
            format!("check it with `kvasir ring status`, or cancel it with `kvasir ring cancel {id}`"),
        )),
    }
}

fn say(admin: &AdminTarget, status: &OperationStatus) -> Result<(), Failure> {
    match admin.target.output {
        Format::Json => output::say_json(status),
        Format::Table => output::say(&format!("\n{}", sentence(status))),
    }
}

/// Asks whoever sits at the terminal.
fn agreed(risk: RiskLevel) -> Result<bool, Failure> {
    let careful = if risk == RiskLevel::High { "the risk is HIGH. " } else { "" };
    output::confirm(&format!("\n{careful}apply this plan?"))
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

    type Asked = Rc<RefCell<Vec<String>>>;

    /// Answers one connection as an admin port where the change `j` runs, which is over once it was taken back.
    async fn answer(listener: TcpListener, asked: Asked) {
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
            asked.borrow_mut().push(request);
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await.unwrap();
        }
    }

    #[test]
    fn the_change_that_runs_is_taken_back_and_watched_to_its_end() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let asked = Asked::default();
            tokio::task::spawn_local(answer(listener, asked.clone()));
            let line = CancelLine::try_parse_from(["cancel", "--admin", &url]).unwrap();
            assert_eq!(cancel(&line.cancel).await, Ok(Exit::Ok));
            let all = ["GET /v1/status", "DELETE /v1/operations/j", "GET /v1/operations/j"];
            assert_eq!(*asked.borrow(), all);
        });
    }

    #[test]
    fn the_command_line_of_a_change() {
        let read = |line: &str| Line::try_parse_from(line.split(' ')).map(|line| line.apply);
        let leave = read("apply leave 0b3f --yes --wait 5m").unwrap();
        assert!(leave.yes && leave.watching.wait == Duration::from_secs(300));
        assert_eq!(leave.change.node.as_deref(), Some("0b3f"));
        let replace = read("apply replace 0b --by 7c --no-wait").unwrap();
        assert!(replace.watching.no_wait && replace.change.by.as_deref() == Some("7c"));
        let rebuild = read("apply rebuild 0b").unwrap();
        assert_eq!(rebuild.change.kind, super::super::plan::Kind::Rebuild);
        for wrong in ["apply", "apply join", "apply replace 0b", "apply rebuild", "apply grow 1"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
