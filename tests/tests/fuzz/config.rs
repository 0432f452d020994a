//! Fuzzes the configuration parser. Any input yields a configuration or an error message, and an
//! accepted configuration round-trips through YAML.

use kvasir::config::{ConfigError, parse};
use kvasir_tests::fuzz::{FuzzTarget, run};

fn check_input(input: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(input) else { return String::from("no text") };
    let overrides: Vec<String> =
        text.lines().filter_map(|line| line.strip_prefix("#set ").map(str::to_string)).collect();
    match parse("fuzz", text, &overrides, std::iter::empty()) {
        Ok(config) => {
            let yaml = serde_yaml::to_string(&config).expect("plain data");
            assert_eq!(parse("again", &yaml, &[], std::iter::empty()), Ok(config), "{yaml}");
            format!("taken {}", overrides.len().min(3))
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            match error {
                ConfigError::File { .. } => String::from("file"),
                ConfigError::Syntax { reason, .. } => {
                    reason.chars().filter(|c| !c.is_numeric()).take(14).collect()
                }
                ConfigError::Invalid { field, .. } => field,
            }
        }
    }
}

#[test]
fn config_parses_and_round_trips_or_reports_error() {
    let defaults = serde_yaml::to_string(&kvasir::config::Config::default()).expect("plain data");
    let mut seeds = vec![defaults.clone().into_bytes(), b"# nothing\n".to_vec()];
    // Also seed each section alone, because mutations of a short input are more likely to matter.
    let lines: Vec<&str> = defaults.lines().collect();
    for (index, line) in lines.iter().enumerate().filter(|(_, line)| !line.starts_with(' ')) {
        let body = lines[index + 1..].iter().take_while(|line| line.starts_with([' ', '-']));
        let section: Vec<&str> = std::iter::once(line).chain(body).copied().collect();
        seeds.push(section.join("\n").into_bytes());
    }
    seeds.push(b"#set http.listen=127.0.0.1:1\n#set node.zone=1\n".to_vec());
    let words: &[&[u8]] = &[
        b"null", b"~", b": ", b"- ", b"&a ", b"*a", b"|\n", b"'", b"\"", b"0x7f", b".inf",
        b"10GiB", b"5ms",
    ];
    let target = FuzzTarget {
        name: "config",
        seeds,
        dictionary: words,
        inputs: 4_000,
        fix_checksums: &|_| (),
        run: &check_input,
    };
    assert!(run(&target).outcomes.len() > 20);
}
