//! Parses the argument of `kvasir ring apply replicas`.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_core::ring::document::check::MAX_REPLICATION;

use crate::failure::Failure;

/// Applies `3` or `dc1=3,dc2=0` to the `current` factors. A bare number is for every data center
/// that has replicas. `known` are those that have members.
pub(super) fn parse(
    text: &str,
    current: &BTreeMap<String, u32>,
    known: &BTreeSet<&str>,
) -> Result<BTreeMap<String, u32>, Failure> {
    let mut given = BTreeMap::new();
    for part in text.split(',') {
        let (name, count) =
            part.rsplit_once('=').map_or((None, part), |(name, count)| (Some(name.trim()), count));
        let Some(count) = count.trim().parse().ok().filter(|count| *count <= MAX_REPLICATION)
        else {
            let hint = format!("use 0 to {MAX_REPLICATION}, as in 3 or dc1=3,dc2=0");
            return Err(Failure::usage(format!("`{part}` is not a replication factor"), hint));
        };
        if let Some(name) = name.filter(|name| !known.contains(name)) {
            let hint = "check the name in `kvasir status`; the nodes of a new one must join first";
            return Err(Failure::usage(format!("no member is in data center `{name}`"), hint));
        }
        if given.insert(name, count).is_some_and(|other| other != count) {
            return Err(Failure::usage(
                format!("`{text}` sets one factor twice"),
                "give each once",
            ));
        }
    }
    let kept =
        current.iter().map(|(name, factor)| (name.clone(), *given.get(&None).unwrap_or(factor)));
    Ok(kept
        .chain(given.iter().filter_map(|(name, count)| Some(((*name)?.to_owned(), *count))))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unnamed_data_centers_keep_their_factor() {
        let current = BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 2)]);
        let parsed = |text| {
            parse(text, &current, &["a", "b", "c"].into())
                .ok()
                .map(|all| kvasir_admin_api::text::factors(&all))
        };
        assert_eq!(parsed("5").unwrap(), "a=5,b=5");
        assert_eq!(parsed("c=1").unwrap(), "a=3,b=2,c=1");
        assert_eq!(parsed("a=0, 3").unwrap(), "a=0,b=3");
        for invalid in ["", "17", "-1", "a=", "d=0", "a=1,a=2"] {
            assert_eq!(parsed(invalid), None, "{invalid}");
        }
    }
}
