//! Cluster changes requested through the admin API: bootstrap, operations and direct updates of the
//! cluster document.

mod bootstrap;
mod dry_run;
mod operations;

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::admin_api::problem::code;
use kvasir_core::admin_api::{Answered, DocumentAnswer, DocumentPut, Problem};
use kvasir_core::gossip::MemberView;
use kvasir_core::ring::{Document, Member, MemberState, Sealed, TokenSecret};

use super::ballots;
use super::control::Control;
use super::errors::ProposeError;

/// Longest wait for the outcome of a change; it may still come afterwards.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

fn problem<T>(code: &str, detail: impl Into<String>) -> Answered<T> {
    Err(Box::new(Problem::new(code, detail)))
}

/// Makes changes for whoever may ask for them; lives on the control thread.
pub struct Changes(pub Rc<Control>);

/// What a node answers that belongs to no cluster.
pub fn not_formed() -> Box<Problem> {
    let problem = Problem::new(code::NOT_FORMED, "this node is not part of a cluster yet");
    Box::new(problem.hint("`kvasir status` on this node says how to form or join one"))
}

impl Changes {
    /// The newest document.
    ///
    /// # Errors
    /// This node belongs to no cluster.
    pub fn newest(&self) -> Answered<Sealed> {
        self.0.newest().ok_or_else(not_formed)
    }

    /// Proposes a document that somebody wrote, and waits until it or another one is chosen.
    ///
    /// # Errors
    /// It is no legal successor of the newest one, or too few members answered.
    pub async fn put(&self, put: DocumentPut) -> Answered<DocumentAnswer> {
        let (parent, mut document) = put.parse().map_err(Box::new)?;
        let newest = self.newest()?;
        // Readers without the bearer token are shown the document without its secret.
        if document.token_secret == TokenSecret([0; 32]) {
            document.token_secret = newest.token_secret;
        }
        if parent != newest.hash() {
            return Err(stale(&newest));
        }
        if document.parent_hash != Some(parent) {
            let detail = "`document.parentHash` must equal `parentHash`";
            return problem(code::BAD_REQUEST, detail);
        }
        self.propose(document).await
    }

    async fn propose(&self, document: Document) -> Answered<DocumentAnswer> {
        match self.proposed(Sealed::new(document)).await {
            Ok(chosen) => Ok(DocumentAnswer::of(&chosen, true)),
            Err(error) => Err(self.refused(error)),
        }
    }

    /// Runs a proposal in a task of its own: a client that goes away must not stop it half-way.
    async fn proposed(&self, document: Sealed) -> Result<Sealed, ProposeError> {
        let control = self.0.clone();
        let round =
            tokio::task::spawn_local(async move { ballots::propose(&control, document).await });
        let unknown = ProposeError::NoMajority { may_be_chosen: true };
        match tokio::time::timeout(ANSWER_WITHIN, round).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(unknown),
        }
    }

    fn refused(&self, error: ProposeError) -> Box<Problem> {
        let detail = error.to_string();
        match error {
            ProposeError::Stale(newest) => stale(&newest),
            ProposeError::Illegal { code: rule, .. } => {
                Box::new(Problem::new(code::ILLEGAL_CHANGE, detail).fact("rule", rule))
            }
            ProposeError::NoMajority { may_be_chosen } => Box::new(
                Problem::new(code::NO_MAJORITY, detail)
                    .hint("read the document, then try again when more members are up")
                    .fact("mayBeChosen", may_be_chosen),
            ),
            ProposeError::NoCluster => Box::new(Problem::new(code::NOT_FORMED, detail)),
            ProposeError::Fork(node) => {
                tracing::error!(%node, "members hold conflicting cluster documents for one epoch; manual \
                     intervention is required");
                Box::new(Problem::new(code::INTERNAL, detail))
            }
        }
    }
}

fn json(answer: &DocumentAnswer) -> serde_json::Value {
    serde_json::to_value(answer).unwrap_or_default()
}

fn stale(newest: &Sealed) -> Box<Problem> {
    let detail = format!("the current epoch is {}", newest.epoch);
    let newest = DocumentAnswer::of(newest, false);
    let problem = Problem::new(code::STALE_PARENT, detail).fact("newest", json(&newest));
    Box::new(problem.hint("apply the change to the latest cluster document and try again"))
}

fn member(view: &MemberView) -> Member {
    Member {
        machine: view.labels.machine.clone(),
        rack: view.labels.rack.clone(),
        zone: view.labels.zone.clone(),
        datacenter: view.labels.datacenter.clone(),
        weight: view.labels.weight,
        state: MemberState::Active,
    }
}
