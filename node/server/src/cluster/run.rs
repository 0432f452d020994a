//! The control thread's main loop: starts the background tasks and serves the workers' requests.

use std::rc::Rc;

use bytes::Bytes;

use super::control::Control;
use super::handle::{ControlInbox, ControlRequest};
use super::{
    ballots, buckets, cleanup, clear, driver, feature_level, free_space, generations, gossip,
    new_location, publish, rebuilds, rollback_marks, seeds, serving_status, survivor, time,
};
use crate::peer::{Refusal, Reply, Request};

/// Runs until the inbox closes or the node must stop.
pub async fn run(control: Rc<Control>, mut inbox: ControlInbox) {
    tokio::task::spawn_local(free_space::run(control.clone()));
    ballots::restore(&control).await;
    publish::publish(&control);
    tokio::task::spawn_local(seeds::run(control.clone()));
    tokio::task::spawn_local(gossip::run(control.clone()));
    tokio::task::spawn_local(time::run(control.clone()));
    tokio::task::spawn_local(time::store_fences(control.clone()));
    tokio::task::spawn_local(rollback_marks::run(control.clone()));
    tokio::task::spawn_local(new_location::run(control.clone()));
    tokio::task::spawn_local(buckets::run(control.clone(), inbox.changes));
    tokio::task::spawn_local(generations::run(control.clone()));
    tokio::task::spawn_local(driver::run(control.clone()));
    tokio::task::spawn_local(feature_level::run(control.clone()));
    tokio::task::spawn_local(rebuilds::run(control.clone()));
    tokio::task::spawn_local(cleanup::run(control.clone()));
    tokio::task::spawn_local(clear::end_announcements(control.clone()));
    loop {
        tokio::select! {
            biased;
            request = inbox.requests.recv() => match request {
                Some(request) => handle_request(&control, request),
                None => return,
            },
            Some((holder, epoch)) = inbox.pull.recv() => gossip::pull_from(&control, holder, epoch),
        }
    }
}

fn handle_request(control: &Rc<Control>, control_request: ControlRequest) {
    let ControlRequest { from, request, reply } = control_request;
    let control = control.clone();
    tokio::task::spawn_local(async move {
        let response = match request {
            Request::Gossip(body) => {
                gossip::receive(&control, from, &body);
                Reply::Message(Bytes::new())
            }
            // Two processes on clones of one volume must not both vote under the same node ID.
            Request::Ballot(_) | Request::Recover(_)
                if control.gossip.borrow().duplicate_process().is_some() =>
            {
                let reason =
                    serving_status::not_serving_reason(&control).map(|reason| reason.to_string());
                Reply::Refused(Refusal::NotServing(reason.unwrap_or_default()))
            }
            Request::Ballot(body) => ballots::handle_request(&control, from, &body).await,
            Request::Recover(body) => survivor::handle_request(&control, &body).await,
            Request::FetchDocument { have_epoch } => Reply::Document(
                control
                    .newest()
                    .filter(|d| d.epoch > have_epoch)
                    .map(|d| Bytes::from(d.to_arc().canonical())),
            ),
            Request::FeatureLevel => Reply::FeatureLevel(control.level_support),
            Request::TooOld(nodes) => {
                super::older_members::record_report(&control, &nodes);
                Reply::Message(Bytes::new())
            }
            other => {
                let detail = format!("{} is not a control request", other.name());
                Reply::Refused(Refusal::Malformed(detail))
            }
        };
        // The worker may have given up meanwhile.
        let _ = reply.send(response);
    });
}
