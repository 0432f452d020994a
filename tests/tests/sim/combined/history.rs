//! The record of a run: requests, faults, violated guarantees, and how often each feature was used.
//!
//! A *subject* is the key prefix shared by the keys of one test case.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use tokio::time::Instant;

/// Maximum number of a subject's most recent events in a report.
const REPORT_EVENTS_MAX: usize = 120;
/// Prefix of the note that starts a phase.
pub const PHASE_PREFIX: &str = "-- phase";

struct Event {
    start: Instant,
    end: Instant,
    text: String,
    /// Whether the event is a phase or a fault, and so concerns every subject.
    is_global: bool,
}

struct Violation {
    subject: String,
    detail: String,
    at: Instant,
}

pub struct History {
    started: Instant,
    ticks: Cell<u64>,
    events: RefCell<Vec<Event>>,
    /// Keyed by guarantee.
    violations: RefCell<BTreeMap<String, Vec<Violation>>>,
    counts: RefCell<BTreeMap<String, u64>>,
}

impl History {
    pub fn new() -> Self {
        Self {
            started: Instant::now(),
            ticks: Cell::new(0),
            events: RefCell::default(),
            violations: RefCell::default(),
            counts: RefCell::default(),
        }
    }

    /// Advances and returns a logical clock, which also orders events within one millisecond.
    pub fn tick(&self) -> u64 {
        self.ticks.set(self.ticks.get() + 1);
        self.ticks.get()
    }

    /// Records a request that has just ended.
    pub fn record_request(&self, start: Instant, text: String) {
        self.events.borrow_mut().push(Event { start, end: Instant::now(), text, is_global: false });
    }

    /// Records a phase or a fault.
    pub fn note(&self, text: String) {
        let now = Instant::now();
        self.events.borrow_mut().push(Event { start: now, end: now, text, is_global: true });
    }

    pub fn count(&self, name: &str, by: impl Into<u64>) {
        *self.counts.borrow_mut().entry(name.to_string()).or_default() += by.into();
    }

    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.counts.borrow().clone()
    }

    /// Records a violation. The run continues, so that one report lists every violated guarantee.
    pub fn record_violation(&self, guarantee: &str, subject: &str, detail: String) {
        let violations = &mut *self.violations.borrow_mut();
        let all = violations.entry(guarantee.to_string()).or_default();
        if all.iter().all(|earlier| earlier.subject != subject) {
            all.push(Violation { subject: subject.to_string(), detail, at: Instant::now() });
        }
    }

    fn line(&self, event: &Event) -> String {
        let ms = |at: Instant| (at - self.started).as_millis();
        format!("  {:>6}..{:<6} {:.400}", ms(event.start), ms(event.end), event.text)
    }

    /// Formats all events, with their times in milliseconds.
    pub fn lines(&self) -> Vec<String> {
        self.events.borrow().iter().map(|event| self.line(event)).collect()
    }

    /// Formats the requests that led to a violation, and all faults since their first phase began.
    fn explain(&self, Violation { subject, at, .. }: &Violation) -> String {
        let events = self.events.borrow();
        let is_about_subject = |event: &&Event| event.start <= *at && event.text.contains(subject);
        let first =
            events.iter().filter(is_about_subject).map(|event| event.start).min().unwrap_or(*at);
        let last = events.iter().rfind(is_about_subject).map_or(*at, |event| event.end);
        let phase =
            events.iter().rfind(|event| event.text.contains(PHASE_PREFIX) && event.start <= first);
        let since = phase.map_or(self.started, |phase| phase.start);
        let is_fault = |event: &&Event| event.is_global && (since..=last).contains(&event.start);
        let mut relevant = Vec::from_iter(
            events.iter().filter(|entry| is_about_subject(entry) || is_fault(entry)),
        );
        relevant.sort_by_key(|event| event.start);
        let relevant = relevant[relevant.len().saturating_sub(REPORT_EVENTS_MAX)..].iter();
        Vec::from_iter(relevant.map(|event| self.line(event))).join("\n")
    }

    pub fn violated_guarantees(&self) -> Vec<String> {
        self.violations.borrow().keys().cloned().collect()
    }

    /// Lists each violated guarantee, if any, with the history of its first violation.
    pub fn report(&self) -> Option<String> {
        let violations = self.violations.borrow();
        let sections = violations.iter().map(|(guarantee, all)| {
            let subjects = Vec::from_iter(all.iter().map(|entry| entry.subject.as_str())).join(" ");
            let (first, history) = (&all[0], self.explain(&all[0]));
            format!(
                "BROKEN: {guarantee}, for {subjects}\n  {} {}\n{history}\n",
                first.subject, first.detail
            )
        });
        (!violations.is_empty()).then(|| Vec::from_iter(sections).join("\n"))
    }
}
