//! The mistakes that an administrator makes during a search.

use serde_json::{Value, json};

use super::actions::Action;
use super::{Finding, Search, checks};

/// The conditions that print a command.
const ADVISING: [&str; 3] = ["Valid", "Degraded", "Available"];

impl Search {
    pub(super) async fn err(&mut self, action: Action) -> Result<(), Finding> {
        match action {
            Action::DeleteClaims => self.delete_claims().await?,
            Action::Quota => {
                let pods = self.bench.names("pods").len();
                let may_limit = checks::is_fully_redundant(&self.bench);
                let quota = &mut self.bench.world.faults().pod_quota;
                *quota = (quota.is_none() && may_limit).then_some(pods);
                self.log.push(format!("quota of pods: {quota:?}"));
            }
            Action::RollBack => {
                let factors = |factor: u32| json!([{"datacenter": "dc1", "factor": factor}]);
                self.toggle("/replication/factors", factors(1), factors(3));
            }
            Action::Recreate => self.recreate().await?,
            _ => self.annotate_stale(),
        }
        Ok(())
    }

    async fn delete_claims(&mut self) -> Result<(), Finding> {
        self.bench.world.settle();
        if !checks::is_fully_redundant(&self.bench) || checks::deleted_claims(&self.bench) > 0 {
            return Ok(());
        }
        let mut pods = self.bench.names("pods");
        pods.retain(|pod| self.bench.world.nodes().id_in(pod).is_some());
        if self.below(2) == 0 {
            pods = vec![pods.swap_remove(self.below(pods.len()))];
        }
        self.log.push(format!("delete the claims of {pods:?}"));
        pods.iter().for_each(|pod| self.bench.delete_claim(pod));
        // The budget closes only with the next pass.
        self.run = self.bench.new_run(None);
        self.pass().await.map(drop)
    }

    async fn recreate(&mut self) -> Result<(), Finding> {
        self.set("/storage/retention/whenDeleted", json!("Retain"));
        self.settle().await?;
        let right = self.spec();
        if self.bench.condition("Ready").0 != "True" || right["paused"] == true {
            return Ok(());
        }
        let mut wrong = right.clone();
        match self.below(2) {
            0 => wrong["access"] = Value::Null,
            _ => {
                (wrong["nodes"], wrong["replication"]["factors"][0]["factor"]) =
                    (json!(1), json!(1))
            }
        }
        self.log.push(format!("recreate: {} nodes, access {}", wrong["nodes"], wrong["access"]));
        self.bench.reinstall(|spec| *spec = wrong);
        self.settle().await?;
        if let Some(annotation) = ADVISING.iter().find_map(|it| self.bench.printed_annotation(it)) {
            self.log.push(format!("as advised, {annotation}"));
            self.bench.annotate(&annotation);
        }
        self.bench.edit(|spec| *spec = right);
        self.settle().await
    }

    /// Keeps the commands that the conditions print.
    pub(super) fn remember_advice(&mut self) {
        self.printed.extend(ADVISING.iter().filter_map(|kind| self.bench.printed_annotation(kind)));
    }

    fn annotate_stale(&mut self) {
        let status = self.bench.status();
        let current = [&status["loss"]["since"], &status["removal"]["since"]];
        let is_stale =
            |it: &&String| current.iter().all(|since| !it.contains(&format!("={since}:")));
        for annotation in self.printed.iter().filter(is_stale) {
            self.log.push(format!("leave {annotation} behind"));
            self.bench.annotate(annotation);
        }
    }
}
