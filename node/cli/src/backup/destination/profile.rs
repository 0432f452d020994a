//! One profile of `~/.aws/config` and `~/.aws/credentials`.
//!
//! The files are not plain INI: deeper indentation nests a setting under a service. `rust-ini` has
//! two modes, and both misread them. One ignores indentation, so another service's endpoint is taken
//! for that of S3. The other joins all settings of a profile that is indented as a whole.

use std::collections::BTreeMap;

/// Settings by name. A nested setting is named `parent.name`.
pub type Profile = BTreeMap<String, String>;

/// Returns the named profile, merged with its `services` section, or `None` if neither file has it.
/// The credentials file takes precedence.
pub fn find(name: &str, config: &str, credentials: &str) -> Option<Profile> {
    let found = [config, credentials].into_iter().filter_map(|text| section(text, "profile", name));
    let mut profile = found.reduce(|first, second| first.into_iter().chain(second).collect())?;
    let services = profile.get("services").and_then(|name| section(config, "services", name));
    profile.extend(services.unwrap_or_default());
    Some(profile)
}

/// Returns the settings under `[kind name]`. A header without a kind denotes a profile.
fn section(text: &str, kind: &str, name: &str) -> Option<Profile> {
    let (mut in_section, mut found, mut parent) = (false, None, None::<(String, usize)>);
    for raw in text.trim_start_matches('\u{feff}').lines() {
        let (line, indent) = (raw.trim(), raw.len() - raw.trim_start().len());
        if let Some(head) = line.strip_prefix('[') {
            let head = head.split(']').next().unwrap_or_default().trim();
            let section_name = head.strip_prefix(kind).filter(|rest| rest.starts_with([' ', '\t']));
            let section_name = section_name.or((kind == "profile").then_some(head));
            (in_section, parent) = (
                section_name
                    .is_some_and(|section_name| section_name.trim().trim_matches('"') == name),
                None,
            );
            if in_section {
                found.get_or_insert_with(Profile::new);
            }
        } else if in_section
            && !line.starts_with(['#', ';'])
            && let Some((key, value)) = line.split_once('=')
        {
            let key = key.trim().to_ascii_lowercase();
            let value = value.split(" #").next().unwrap_or_default().trim().to_owned();
            parent = parent.filter(|(_, outer)| indent > *outer);
            match (&parent, found.get_or_insert_default()) {
                (None, _) if value.is_empty() => parent = Some((key, indent)),
                (None, found) => drop(found.insert(key, value)),
                (Some((parent, _)), found) => drop(found.insert(format!("{parent}.{key}"), value)),
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deeper_indentation_nests_a_setting() {
        let config = "[default]\n  output = json\n  ec2 =\n    region = us\n  region = eu\n";
        let expected = [("output", "json"), ("ec2.region", "us"), ("region", "eu")];
        let expected = Profile::from(expected.map(|(name, value)| (name.into(), value.into())));
        assert_eq!(find("default", config, ""), Some(expected));
    }
}
