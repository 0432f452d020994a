//! Admin API changes of the cluster: bootstrap, operations, recovery and edits of its document.

mod bootstrap;
mod dry_run;
mod operations;
mod recover;

use std::rc::Rc;
use std::time::Duration;

use kvasir_admin_api::problem::code;
use kvasir_admin_api::{ApiResult, DocumentPut, DocumentResponse, Problem};
use kvasir_core::gossip::MemberView;
use kvasir_core::ring::{
    Document, IllegalChange, Member, MemberState, SealedDocument, TokenSecret,
};

use super::ballots;
use super::control::Control;
use super::errors::ProposeError;

/// The longest wait for the outcome of a change. The change may still take effect afterwards.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

fn problem<T>(code: &str, detail: impl Into<String>) -> ApiResult<T> {
    Err(Box::new(Problem::new(code, detail)))
}

/// Applies the cluster changes of authorized requests. Runs on the control thread.
pub struct Changes(pub Rc<Control>);

pub fn not_formed() -> Box<Problem> {
    let problem = Problem::new(code::NOT_FORMED, "this node is not part of a cluster yet");
    Box::new(problem.hint("`kvasir status` on this node says how to form or join one"))
}

impl Changes {
    pub fn newest(&self) -> ApiResult<SealedDocument> {
        self.0.newest().ok_or_else(not_formed)
    }

    /// Proposes a user-supplied document, and waits until it or another one is chosen. Fails if it
    /// is not a legal successor of the newest one, or if too few members respond.
    pub async fn put(&self, put: DocumentPut) -> ApiResult<DocumentResponse> {
        let names_level = put.document.get("featureLevel").is_some();
        let (parent, mut document) = put.parse().map_err(Box::new)?;
        let newest = self.newest()?;
        // A document that was read without the bearer token has its secret zeroed, so restore it.
        if document.token_secret == TokenSecret([0; 32]) {
            document.token_secret = newest.token_secret;
        }
        if parent != newest.hash() {
            return Err(stale_parent_problem(&newest));
        }
        if document.parent_hash != Some(parent) {
            let detail = "`document.parentHash` must equal `parentHash`";
            return problem(code::BAD_REQUEST, detail);
        }
        // A program that does not know these fields may have dropped them.
        if !names_level {
            document.feature_level = newest.feature_level;
        }
        document.abandoned_epoch = document.abandoned_epoch.max(newest.abandoned_epoch);
        if document.recoveries.is_empty() {
            document.recoveries = newest.recoveries.clone();
        }
        if document.feature_level != newest.feature_level {
            let illegal = IllegalChange::FeatureLevel;
            let problem = Problem::new(code::ILLEGAL_CHANGE, illegal.to_string());
            return Err(Box::new(problem.fact("rule", illegal.code())));
        }
        self.propose(document).await
    }

    async fn propose(&self, document: Document) -> ApiResult<DocumentResponse> {
        match self.run_proposal(SealedDocument::new(document)).await {
            Ok(chosen) => Ok(DocumentResponse::new(&chosen, true)),
            Err(error) => Err(self.proposal_problem(error)),
        }
    }

    /// Runs a proposal in its own task, so that a client that disconnects cannot stop it halfway.
    async fn run_proposal(&self, document: SealedDocument) -> Result<SealedDocument, ProposeError> {
        let control = self.0.clone();
        let round =
            tokio::task::spawn_local(async move { ballots::propose(&control, document).await });
        let unknown = ProposeError::NoMajority { may_be_chosen: true };
        match tokio::time::timeout(RESPONSE_TIMEOUT, round).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(unknown),
        }
    }

    fn proposal_problem(&self, error: ProposeError) -> Box<Problem> {
        let detail = error.to_string();
        match error {
            ProposeError::Stale(newest) => stale_parent_problem(&newest),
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

fn to_json(response: &DocumentResponse) -> serde_json::Value {
    serde_json::to_value(response).unwrap_or_default()
}

fn stale_parent_problem(newest: &SealedDocument) -> Box<Problem> {
    let detail = format!("the current epoch is {}", newest.epoch);
    let newest = DocumentResponse::new(newest, false);
    let problem = Problem::new(code::STALE_PARENT, detail).fact("newest", to_json(&newest));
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
