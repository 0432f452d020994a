//! The record of a run: requests, faults, broken promises, and how often each feature was used.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use tokio::time::Instant;

/// A report shows the last so many events of a subject.
const SHOWN_MAX: usize = 120;
/// How the note at the start of a phase begins.
pub const PHASE: &str = "-- phase";

struct Event {
    start: Instant,
    end: Instant,
    text: String,
    /// A phase or a fault, which concerns every subject.
    is_global: bool,
}

struct Violation {
    /// The common prefix of the keys concerned.
    subject: String,
    detail: String,
    at: Instant,
}

pub struct History {
    began: Instant,
    ticks: Cell<u64>,
    events: RefCell<Vec<Event>>,
    /// By promise.
    violations: RefCell<BTreeMap<String, Vec<Violation>>>,
    counts: RefCell<BTreeMap<String, u64>>,
}

impl History {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            ticks: Cell::new(0),
            events: RefCell::default(),
            violations: RefCell::default(),
            counts: RefCell::default(),
        }
    }

    /// A logical time, which also orders what happens within one millisecond.
    pub fn tick(&self) -> u64 {
        self.ticks.set(self.ticks.get() + 1);
        self.ticks.get()
    }

    /// Records a request that has just ended.
    pub fn request(&self, start: Instant, text: String) {
        self.events.borrow_mut().push(Event { start, end: Instant::now(), text, is_global: false });
    }

    /// Records a phase or a fault.
    pub fn note(&self, text: String) {
        let now = Instant::now();
        self.events.borrow_mut().push(Event { start: now, end: now, text, is_global: true });
    }

    pub fn count(&self, what: &str, by: impl Into<u64>) {
        *self.counts.borrow_mut().entry(what.to_string()).or_default() += by.into();
    }

    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.counts.borrow().clone()
    }

    /// Records a violation. The run goes on, so that one report names every broken promise.
    pub fn broken(&self, promise: &str, subject: &str, detail: String) {
        let violations = &mut *self.violations.borrow_mut();
        let all = violations.entry(promise.to_string()).or_default();
        if all.iter().all(|earlier| earlier.subject != subject) {
            all.push(Violation { subject: subject.to_string(), detail, at: Instant::now() });
        }
    }

    fn line(&self, event: &Event) -> String {
        let ms = |at: Instant| (at - self.began).as_millis();
        format!("  {:>6}..{:<6} {:.400}", ms(event.start), ms(event.end), event.text)
    }

    /// All events, with their times in milliseconds.
    pub fn lines(&self) -> Vec<String> {
        self.events.borrow().iter().map(|event| self.line(event)).collect()
    }

    /// The requests that led to a violation, and the faults from the start of their first phase.
    fn explain(&self, Violation { subject, at, .. }: &Violation) -> String {
        let events = self.events.borrow();
        let is_own = |event: &&Event| event.start <= *at && event.text.contains(subject);
        let first = events.iter().filter(is_own).map(|event| event.start).min().unwrap_or(*at);
        let last = events.iter().rfind(is_own).map_or(*at, |event| event.end);
        let phase = events.iter().rfind(|event| event.text.contains(PHASE) && event.start <= first);
        let since = phase.map_or(self.began, |phase| phase.start);
        let is_fault = |event: &&Event| event.is_global && (since..=last).contains(&event.start);
        let mut shown = Vec::from_iter(events.iter().filter(|one| is_own(one) || is_fault(one)));
        shown.sort_by_key(|event| event.start);
        let shown = shown[shown.len().saturating_sub(SHOWN_MAX)..].iter();
        Vec::from_iter(shown.map(|event| self.line(event))).join("\n")
    }

    pub fn broken_promises(&self) -> Vec<String> {
        self.violations.borrow().keys().cloned().collect()
    }

    /// Each broken promise, with the history of its first violation. None if all were kept.
    pub fn report(&self) -> Option<String> {
        let violations = self.violations.borrow();
        let sections = violations.iter().map(|(promise, all)| {
            let subjects = Vec::from_iter(all.iter().map(|one| one.subject.as_str())).join(" ");
            let (first, history) = (&all[0], self.explain(&all[0]));
            format!(
                "BROKEN: {promise}, for {subjects}\n  {} {}\n{history}\n",
                first.subject, first.detail
            )
        });
        (!violations.is_empty()).then(|| Vec::from_iter(sections).join("\n"))
    }
}
