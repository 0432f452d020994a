//! The annotations with which an administrator confirms what the operator never decides by itself.
//!
//! A value is `NUMBER:ITEM,ITEM`. The number stands for the state in which the command was
//! printed. Any other state has a new number, which voids the annotation.

use std::collections::BTreeSet;

use crate::render::names;
use crate::snapshot::Snapshot;

fn parse<'a>(snapshot: &'a Snapshot, name: &str) -> Option<(i64, &'a str)> {
    let (number, items) =
        snapshot.cluster.metadata.annotations.as_ref()?.get(name)?.split_once(':')?;
    Some((number.parse().ok()?, items))
}

/// Returns the number of a new state: the time, unless that would match `previous` or an annotation
/// that is already there.
pub fn new_number(snapshot: &Snapshot, previous: Option<i64>) -> i64 {
    let annotations = [names::ACCEPT_LOSS, names::RECOVER, names::REMOVE_COPIES];
    let present = annotations.map(|name| parse(snapshot, name).map(|(number, _)| number));
    let mut number = snapshot.now.as_second();
    while previous == Some(number) || present.contains(&Some(number)) {
        number += 1;
    }
    number
}

/// Returns the items that the annotation confirms for the state `number`.
pub fn confirmed<'a>(snapshot: &'a Snapshot, name: &str, number: i64) -> BTreeSet<&'a str> {
    let items = parse(snapshot, name).filter(|(found, _)| *found == number);
    items.into_iter().flat_map(|(_, items)| items.split(',')).map(str::trim).collect()
}

/// Returns the end of a sentence that asks for a confirmation, with the command last.
pub fn request(snapshot: &Snapshot, name: &str, number: i64, items: &[String]) -> String {
    let annotations = snapshot.cluster.metadata.annotations.as_ref();
    let is_void = annotations.is_some_and(|all| all.contains_key(name))
        && confirmed(snapshot, name, number).is_empty();
    format!(
        "{}: {} kvc/{} --overwrite {name}={number}:{}",
        if is_void { " (the present annotation is void: it is for another state)" } else { "" },
        names::kubectl(&snapshot.cluster, "annotate"),
        names::cluster(&snapshot.cluster),
        items.join(",")
    )
}
