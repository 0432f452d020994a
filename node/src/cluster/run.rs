//! The control thread at work: starts the loops, and answers what workers hand over.

use std::rc::Rc;

use bytes::Bytes;

use super::control::Control;
use super::handle::{Inbox, Question};
use super::{
    ballots, buckets, cleanup, clear, driver, fitness, generations, gossip, publish, rebuilds,
    rollback_marks, seeds,
};
use crate::peer::{Refusal, Reply, Request};

/// Runs the loops and answers questions until the inbox closes or the node must stop.
pub async fn run(control: Rc<Control>, mut inbox: Inbox) {
    ballots::restore(&control).await;
    publish::publish(&control);
    tokio::task::spawn_local(seeds::run(control.clone()));
    tokio::task::spawn_local(gossip::run(control.clone()));
    tokio::task::spawn_local(rollback_marks::run(control.clone()));
    tokio::task::spawn_local(buckets::run(control.clone(), inbox.changes));
    tokio::task::spawn_local(generations::run(control.clone()));
    tokio::task::spawn_local(driver::run(control.clone()));
    tokio::task::spawn_local(rebuilds::run(control.clone()));
    tokio::task::spawn_local(cleanup::run(control.clone()));
    tokio::task::spawn_local(clear::end_announcements(control.clone()));
    loop {
        tokio::select! {
            biased;
            question = inbox.questions.recv() => match question {
                Some(question) => answer(&control, question),
                None => return,
            },
            Some((holder, epoch)) = inbox.pull.recv() => gossip::pull_from(&control, holder, epoch),
        }
    }
}

fn answer(control: &Rc<Control>, question: Question) {
    let Question { from, request, reply } = question;
    let control = control.clone();
    tokio::task::spawn_local(async move {
        let answer = match request {
            Request::Gossip(body) => {
                gossip::receive(&control, from, &body);
                Reply::Message(Bytes::new())
            }
            // Two processes on copies of one volume must not both vote under one name.
            Request::Ballot(_) if control.gossip.borrow().twin().is_some() => {
                let why = fitness::unfit(&control).map(|reason| reason.to_string());
                Reply::Refused(Refusal::NotServing(why.unwrap_or_default()))
            }
            Request::Ballot(body) => ballots::answer(&control, from, &body).await,
            Request::FetchDocument { have_epoch } => Reply::Document(
                control
                    .newest()
                    .filter(|d| d.epoch > have_epoch)
                    .map(|d| Bytes::from(d.share().canonical())),
            ),
            other => {
                let detail = format!("{} is not a control request", other.name());
                Reply::Refused(Refusal::Malformed(detail))
            }
        };
        // The worker may have given up meanwhile.
        let _ = reply.send(answer);
    });
}
