//! Runs the queued commands of a transaction: those on keys by their [`Schedule`], and then those
//! that concern only the connection.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;

use bytes::Bytes;

use super::super::batching::PipelineResults;
use super::super::codec::RedisReply;
use super::super::command::CommandPlan;
use super::super::failure::CommandFailure;
use super::super::order::{KeyStep, Submission};
use super::super::read_modify::ReadKeys;
use super::super::reply_limits::{self, CostlyReplies};
use super::super::run::{RedisPort, TIMEOUTS_MAX, bucket};
use super::super::schedule::{Action, DeferredKey, Schedule, Stage};
use super::super::stats::{Lookups, PipelineStats};
use super::super::table::{Run, find};
use super::super::watch::Watch;
use super::{QueuedCommand, Session};
use crate::backpressure::UnreadBytes;
use crate::coordinator::{LinkedRequest, LinkedResult, LinkedStep, RequestError, TransferError};
use crate::planted::{Bug, is_planted};
use crate::time_slice::pause;
use kvasir_core::glob::Matcher;

/// A transaction's commands, checked and sorted by how they run. All are identified by position.
#[derive(Default)]
struct Transaction {
    /// For every position: the selected database, and the steps on keys, if any.
    databases: Vec<u8>,
    plans: Vec<CommandPlan>,
    /// The actions other than steps.
    actions: Vec<Action>,
    /// The replies of the commands without steps. Those that have yet to run have a null.
    replies: Vec<(usize, RedisReply)>,
    /// The pops from the first of several keys.
    multi_pops: BTreeSet<usize>,
    /// Surveys and flushes.
    database_commands: BTreeMap<usize, Vec<Bytes>>,
    connection_commands: Vec<(usize, Vec<Bytes>)>,
    read_keys: ReadKeys,
    /// Each database is prepared once, since a failure can take a whole timeout.
    prepared: BTreeMap<u8, Result<Bytes, RedisReply>>,
}

impl Session {
    /// Returns a reply for each command. An `Err` is the reply to `EXEC` instead.
    pub(super) async fn run_queue(
        &mut self,
        port: &RedisPort,
        queue: Vec<QueuedCommand>,
        watch: Option<Watch>,
        stats: &mut PipelineStats<'_>,
    ) -> Result<Vec<RedisReply>, RedisReply> {
        let (mut transaction, first_database) = (Transaction::default(), self.database);
        if let Some(watch) = &watch {
            port.require_atomic(&port.prepare(watch.database).await?)?;
            transaction.databases.push(watch.database);
            transaction.plans.push(watch.guard()?);
        }
        for queued in queue {
            pause().await;
            transaction.databases.push(self.database);
            let plan =
                self.sort_command(port, queued, &mut transaction).await.unwrap_or_else(|reply| {
                    transaction.replies.push((transaction.plans.len(), reply));
                    CommandPlan {
                        steps: Default::default(),
                        build_reply: Box::new(|_| RedisReply::Null),
                    }
                });
            transaction.plans.push(plan);
        }
        let (last_database, reply_bytes) = (self.database, port.new_reply_counter());
        let replies = self.run_on_keys(port, &mut transaction, &reply_bytes, stats).await;
        self.database = first_database;
        let mut replies = replies?;
        if watch.is_some() && replies[0] != RedisReply::OK {
            return Err(replies.swap_remove(0));
        }
        for (position, args) in transaction.connection_commands {
            self.database = transaction.databases[position];
            replies[position] = self.run_queued(port, &args, &reply_bytes, stats).await;
        }
        self.database = last_database;
        replies.drain(..usize::from(watch.is_some()));
        Ok(replies)
    }

    /// Returns the plan of a command on keys, and otherwise its reply so far.
    async fn sort_command(
        &mut self,
        port: &RedisPort,
        queued: QueuedCommand,
        transaction: &mut Transaction,
    ) -> Result<CommandPlan, RedisReply> {
        let (position, name) = (transaction.plans.len(), queued.name());
        let args = match queued {
            QueuedCommand::Keys(_, plan) => {
                return self.check_plan(port, (name, plan), transaction).await;
            }
            QueuedCommand::Invalid(_, reply) => return Err(reply),
            QueuedCommand::Session(args) => args,
            QueuedCommand::Serial(..) => return Err(super::serial::mixed_modes()),
        };
        match name {
            "select" => return Err(self.run_local_command(port, &args)),
            "copy" | "rename" | "renamenx" => {
                let transfer = self.parse_transfer(port, &args)?;
                port.check_transfer(&transfer).await?;
                transaction.actions.push(Action::Transfer(position, transfer));
            }
            "scan" | "keys" | "dbsize" | "info" => {
                transaction.actions.push(Action::Survey(position));
                transaction.database_commands.insert(position, args);
            }
            "flushdb" | "flushall" => {
                self.authorize_session_command(port, &args[0].to_ascii_uppercase())?;
                let only = (name == "flushdb").then_some(self.database);
                transaction.actions.push(Action::Flush(position, only));
                transaction.database_commands.insert(position, args);
            }
            _ => transaction.connection_commands.push((position, args)),
        }
        Err(RedisReply::Null)
    }

    async fn check_plan(
        &self,
        port: &RedisPort,
        (name, mut plan): (&'static str, CommandPlan),
        transaction: &mut Transaction,
    ) -> Result<CommandPlan, RedisReply> {
        // The database or the access rules may have changed since queueing.
        self.authorize(port, name, &plan)?;
        let bucket = match transaction.prepared.entry(self.database) {
            Entry::Occupied(known) => known.get().clone()?,
            Entry::Vacant(new) => new.insert(port.prepare(self.database).await).clone()?,
        };
        plan.resolve_invalid_keys();
        plan.mark_past_deadlines(port.now_ms());
        port.validation_error(&bucket, &plan).map_or(Ok(()), Err)?;
        if plan.steps.len() > 1
            && find(name.as_bytes()).is_some_and(|command| matches!(command.run, Run::Pop(_)))
        {
            port.require_atomic(&bucket)?;
            transaction.multi_pops.insert(transaction.plans.len());
            return Ok(plan);
        }
        let modified = transaction.read_keys.add(self.database, &plan);
        if !(modified.is_empty()
            || port.buckets.atomic(&bucket).is_off()
            || is_planted(Bug::MergeAfterRead))
        {
            plan.make_atomic(modified);
        }
        Ok(plan)
    }

    pub(super) async fn run_queued(
        &mut self,
        port: &RedisPort,
        args: &[Bytes],
        reply_bytes: &UnreadBytes,
        stats: &mut PipelineStats<'_>,
    ) -> RedisReply {
        let reply = Box::pin(self.run_session_command(port, args, stats)).await;
        reply_limits::admit(reply, Some(reply_bytes), &port.gate)
    }

    async fn run_on_keys(
        &mut self,
        port: &RedisPort,
        transaction: &mut Transaction,
        reply_bytes: &Rc<UnreadBytes>,
        stats: &mut PipelineStats<'_>,
    ) -> Result<Vec<RedisReply>, RedisReply> {
        let Transaction { databases, plans, actions, database_commands, multi_pops, .. } =
            transaction;
        let _permit = match port.admit(plans) {
            Ok(permit) => permit,
            Err(refusal) => return Ok(transaction.refuse(&refusal)),
        };
        let (mut results, steps) = PipelineResults::from_plans(take(plans), reply_bytes);
        transaction
            .replies
            .drain(..)
            .for_each(|(position, reply)| results.set_reply(position, reply));
        actions.extend(steps.into_iter().map(|step| match multi_pops.contains(&step.position) {
            true => Action::Alternative(databases[step.position], step),
            false => Action::Step(databases[step.position], step),
        }));
        actions.sort_by_key(Action::position);
        let Schedule { stages, deferred } =
            Schedule::new(take(actions), |key| results.add_probe(key))?;
        for stage in stages {
            match stage {
                Stage::Keys(database, steps) => {
                    let ran = port.run_waves(
                        (database, self.arrived),
                        (steps, Submission::Transaction),
                        results,
                    );
                    results = ran.await.ok_or_else(|| RequestError::unexpected_reply(true))?;
                }
                Stage::Linked(actions) => self.run_linked(port, &actions, &mut results).await,
                Stage::Command(position) => {
                    self.database = databases[position];
                    let reply =
                        self.run_queued(port, &database_commands[&position], reply_bytes, stats);
                    results.set_reply(position, reply.await);
                }
            }
        }
        let mut replies = Vec::new();
        results
            .reply(&mut replies, &mut CostlyReplies::new(reply_bytes, &port.gate, port.timeout))
            .await;
        for (&position, args) in &*database_commands {
            pause().await;
            let missed = deferred.iter().filter(|deferred| {
                deferred.key.0 == databases[position] && deferred.surveys.contains(&position)
            });
            let missed = missed.filter_map(|DeferredKey { key, probes, .. }| {
                match probes.map(|probe| &replies[probe]) {
                    [RedisReply::Number(before), RedisReply::Number(after)] => {
                        Some((&key.1, after - before))
                    }
                    _ => None,
                }
            });
            let missed = missed.filter(|(_, change)| *change != 0).collect();
            correct_survey(args, &mut replies[position], &missed);
        }
        replies.truncate(databases.len());
        Ok(replies)
    }

    async fn run_linked(
        &self,
        port: &RedisPort,
        actions: &[Action],
        results: &mut PipelineResults,
    ) {
        let outcomes = match actions {
            _ if results.timeouts >= TIMEOUTS_MAX => Err(CommandFailure::NotRun),
            [Action::Transfer(position, transfer)] => {
                let reply = port.transfer(transfer, self.arrived).await;
                return results.set_reply(*position, reply.unwrap_or_else(|reply| reply));
            }
            _ => match self.linked_request(port, actions) {
                Ok(request) => port.coordinator.run_linked(request).await.map_err(Into::into),
                Err(refusal) => Err(CommandFailure::Rejected(refusal)),
            },
        };
        let outcomes = outcomes.unwrap_or_else(|failure| {
            results.timeouts += usize::from(matches!(
                failure,
                CommandFailure::Request(RequestError::Deadline { .. })
            ));
            actions.iter().for_each(|action| results.fail(action.command(), failure.clone()));
            Vec::new()
        });
        let mut lookups = Lookups::default();
        for pair in actions.iter().zip(outcomes) {
            match pair {
                (
                    Action::Step(_, step) | Action::Alternative(_, step),
                    LinkedResult::Command(result),
                ) => {
                    results.keep(step.origin.0);
                    results.record(step.origin, Some(result), &port.gate, &mut lookups);
                }
                (Action::Transfer(position, transfer), LinkedResult::Transfer(outcome)) => {
                    let reply =
                        port.transfer_reply(transfer, outcome.map_err(TransferError::TooLarge));
                    results.set_reply(*position, reply);
                }
                (action, _) => results.fail(
                    action.command(),
                    CommandFailure::Request(RequestError::unexpected_reply(true)),
                ),
            }
        }
        lookups.publish(&port.stats);
    }

    fn linked_request(
        &self,
        port: &RedisPort,
        actions: &[Action],
    ) -> Result<LinkedRequest, RedisReply> {
        let (mut steps, mut databases) = (Vec::new(), BTreeSet::new());
        for action in actions {
            match action {
                Action::Step(database, KeyStep { key, step, .. }) => {
                    steps.push(LinkedStep::Command((bucket(*database), key.clone()), step.clone()))
                }
                Action::Alternative(database, KeyStep { key, step, position, .. }) => {
                    databases.insert(*database);
                    let name = (bucket(*database), key.clone());
                    steps.push(LinkedStep::Alternative(*position, name, step.clone()));
                }
                Action::Transfer(_, transfer) => {
                    databases.extend([transfer.from.0, transfer.to.0]);
                    steps.push(LinkedStep::Transfer(port.transfer_request(transfer)));
                }
                Action::Survey(_) | Action::Flush(..) => {}
            }
        }
        databases.into_iter().try_for_each(|database| port.check_unlocked(database))?;
        port.check_timely(self.arrived)?;
        Ok(LinkedRequest { steps, timeout: port.timeout })
    }
}

impl Transaction {
    /// Returns the replies if no command on keys runs.
    fn refuse(&mut self, refusal: &RedisReply) -> Vec<RedisReply> {
        let mut replies = vec![refusal.clone(); self.plans.len()];
        let known = self.replies.drain(..).filter(|(_, reply)| *reply != RedisReply::Null);
        known.for_each(|(position, reply)| replies[position] = reply);
        replies
    }
}

/// Adds the keys that were created (1) or deleted (-1) before `DBSIZE` or `KEYS`, but stored later.
fn correct_survey(args: &[Bytes], reply: &mut RedisReply, missed: &BTreeMap<&Bytes, i64>) {
    match reply {
        RedisReply::Number(count) => *count = (*count + missed.values().sum::<i64>()).max(0),
        RedisReply::List(keys) if args[0].eq_ignore_ascii_case(b"keys") => {
            keys.retain(|key| !matches!(key, RedisReply::Bytes(key) if missed.contains_key(key)));
            let mut matcher = Matcher::default();
            let created = missed
                .iter()
                .filter(|(key, change)| **change > 0 && matcher.is_match(&args[1], key));
            keys.extend(created.map(|(key, _)| RedisReply::Bytes(Bytes::clone(key))));
            if let Err(exceeded) = matcher.finish() {
                *reply = exceeded.into();
            }
        }
        _ => {}
    }
}
