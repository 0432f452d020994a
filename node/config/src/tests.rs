//! Tests source precedence, unknown fields, bounds, and that the example file equals the defaults.

use super::*;

fn no_env() -> std::iter::Empty<(String, String)> {
    std::iter::empty()
}

fn parse_error(text: &str) -> String {
    parse("kvasir.yaml", text, &[], no_env()).expect_err("must be refused").to_string()
}

#[test]
fn example_file_equals_the_defaults() {
    let example = parse("example", EXAMPLE, &[], no_env()).unwrap();
    assert_eq!(example, Config::default());
    // The example lists every field.
    let written: serde_json::Value = serde_yaml::from_str(EXAMPLE).unwrap();
    let defaults = serde_json::to_value(Config::default()).unwrap();
    for (section, fields) in defaults.as_object().unwrap() {
        for field in fields.as_object().unwrap().keys() {
            assert!(
                written[section].get(field).is_some(),
                "{section}.{field} is not in the example"
            );
        }
    }
}

#[test]
fn later_sources_win() {
    let environment = [
        ("KVASIR_HTTP__LISTEN".to_string(), "127.0.0.1:2".to_string()),
        ("KVASIR_NODE__WEIGHT".to_string(), "7".to_string()),
        ("KVASIR_URL".to_string(), "http://x".to_string()),
    ];
    let text = "http:\n  listen: 127.0.0.1:1\nnode:\n  zone: a\n";
    let sets = ["http.listen=127.0.0.1:3".to_string(), "node.seeds=[a:1, b:2]".to_string()];
    let config = parse("f", text, &sets, environment.into_iter()).unwrap();
    assert_eq!(config.http.listen, "127.0.0.1:3");
    assert_eq!(config.node.weight, 7);
    assert_eq!(config.node.zone, "a");
    assert_eq!(config.node.seeds, ["a:1", "b:2"]);
}

#[test]
fn repeated_field_is_reported_without_advice_for_programmers() {
    let error = parse_error("log: {}\nlog: {}\n");
    assert!(error.contains("line 2") && !error.contains("Options"), "{error}");
}

#[test]
fn empty_section_gets_defaults_and_no_break_space_is_reported() {
    assert_eq!(parse("f", "gossip:\n  # none\nlog:\n", &[], no_env()).unwrap(), Config::default());
    let error = parse_error("# a\u{a0}comment\nhttp:\n  listen:\u{a0}a:1\n");
    assert!(error.contains("line 3 has a no-break space"), "{error}");
}

#[test]
fn config_errors_name_the_unknown_or_invalid_field() {
    assert!(parse_error("htpp:\n  listen: a:1\n").contains("htpp"));
    let unknown = parse_error("http:\n  lisen: a:1\n");
    assert!(unknown.contains("lisen") && unknown.contains("kvasir.yaml"), "{unknown}");
    assert!(parse_error("node:\n  weight: heavy\n").contains("kvasir.yaml"));
    assert!(parse_error("node:\n  weight: 0\n").contains("node.weight"));
    assert!(parse_error("http:\n  listen: nowhere\n").contains("http.listen"));
    assert!(parse_error("http:\n  listen: a:0\n").contains("http.listen"));
    assert!(parse_error("http:\n  listen: a:70000\n").contains("http.listen"));
    assert!(parse_error("http:\n  value_max_bytes: 17MiB\n").contains("16MiB"));
    assert!(parse_error("http:\n  timeout: 0ms\n").contains("http.timeout"));
    assert!(parse_error("http:\n  answers_max_bytes: 0\n").contains("http.answers_max_bytes"));
    assert!(parse_error("peer:\n  replies_max_bytes: 0\n").contains("peer.replies_max_bytes"));
    assert!(parse_error("storage:\n  memtable_bytes: 0\n").contains("memtable_bytes"));
    assert!(parse_error("[1, 2]").contains("kvasir.yaml"));
    let sets = ["http.lisen=a:1".to_string()];
    let error = parse("f", "", &sets, no_env()).unwrap_err().to_string();
    assert!(error.contains("--set http.lisen=a:1"), "{error}");
    assert!(parse("f", "", &["x".to_string()], no_env()).is_err());
}

#[test]
fn sizes_and_durations_are_read_as_written() {
    let sets = ["storage.memtable_bytes=4MiB", "storage.flush_age=2s", "storage.compression=none"];
    let config = parse("f", "", &sets.map(String::from), no_env()).unwrap();
    let options = config.storage.options("d".into());
    assert_eq!((options.memtable_bytes, options.flush_age_ms), (4 << 20, 2_000));
    assert_eq!(options.compression, kvasir_storage::Compression::None);
    assert_eq!(options.scrub_interval_ms, 7 * 24 * 3_600_000, "unset fields keep their defaults");
    assert!(parse_error("storage:\n  compression: zip\n").contains("zip"));
}

#[test]
fn overrides_are_parsed_as_the_field_type() {
    let sets = ["node.zone=1", "node.seeds=a:1, b:2", "node.rack=", "node.machine=true"];
    let config = parse("f", "", &sets.map(String::from), no_env()).unwrap();
    assert_eq!((config.node.zone.as_str(), config.node.machine.as_str()), ("1", "true"));
    assert_eq!(config.node.seeds, ["a:1", "b:2"]);
    let environment = [("KVASIR_NODE__SEEDS".to_string(), "c:3".to_string())];
    let config = parse("f", "", &[], environment.into_iter()).unwrap();
    assert_eq!(config.node.seeds, ["c:3"]);
    for bad in ["node.weight=heavy", "http.timeout=soon", "node=1", "a.b.c=1"] {
        let error = parse("f", "", &[bad.to_string()], no_env()).unwrap_err().to_string();
        assert!(error.contains(bad), "{error}");
    }
}

#[test]
fn addresses_must_be_reachable_and_distinct() {
    assert!(parse_error("peer: {listen: 127.0.0.1:8098}").contains("peer.listen"));
    assert!(parse_error("admin: {listen: 127.0.0.1:8098}").contains("admin.listen"));
    for redis in ["127.0.0.1:8098", "0.0.0.0:6379", "10.0.0.1:6379", "6379"] {
        assert!(
            parse_error(&format!("redis: {{listen: '{redis}'}}")).contains("redis.listen"),
            "{redis}"
        );
    }
    for redis in ["127.0.0.1:6379", "localhost:6379", "[::1]:6379"] {
        parse("f", &format!("redis: {{listen: '{redis}'}}"), &[], std::iter::empty()).unwrap();
    }
    let with_access_file = "redis: {listen: '10.0.0.1:6379'}\naccess: {file: access.yaml}\n";
    assert!(
        parse("f", with_access_file, &[], no_env()).is_ok(),
        "clients authenticate with tokens"
    );
    assert!(parse_error("http: {listen: 0.0.0.0:8098}").contains("node.advertise"));
    let all = "http: {listen: 0.0.0.0:8098}\nnode: {advertise: db-1.example}\n";
    assert!(parse("f", all, &[], no_env()).is_ok());
    let shared = format!("{all}peer: {{listen: 127.0.0.1:8098}}\n");
    assert!(parse_error(&shared).contains("peer.listen"));
    assert!(parse_error("node: {advertise: \"http://db\"}").contains("node.advertise"));
    assert!(parse_error("log: {filter: \"==\"}").contains("log.filter"));
}

#[test]
fn file_errors_name_the_line() {
    let error = parse_error("node:\n  rack: r1\n\nstorage:\n  memtable: 4MiB\n");
    assert!(error.contains("memtable") && error.contains("line 5"), "{error}");
    let error = parse_error("node:\n  weight: 1\n  weight: 2\n");
    assert!(error.contains("weight") && error.contains("line 3"), "{error}");
    let error = parse_error("storage:\n  flush_age: soon\n");
    assert!(error.contains("soon") && error.contains("line 2"), "{error}");
}

#[test]
fn load_rejects_empty_binary_huge_and_missing_files() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        load(Some(&path), &[], no_env()).map_err(|e| e.to_string())
    };
    assert!(file("empty", b" \n").unwrap_err().contains("empty"));
    assert!(file("binary", &[0xff; 64]).is_err());
    assert!(file("huge", &vec![b'#'; 2 << 20]).unwrap_err().contains("1 MiB"));
    assert!(file("comments", b"# all defaults\n").is_ok());
    assert!(file("deep", "[".repeat(100_000).as_bytes()).is_err());
    let missing = load(Some(&dir.path().join("missing")), &[], no_env());
    assert!(missing.unwrap_err().to_string().contains("missing"));
    assert_eq!(load(None, &[], no_env()), Ok(Config::default()));
}

#[test]
fn schema_lists_every_section_and_rejects_others() {
    let schema = serde_json::to_value(schemars::schema_for!(Config)).unwrap();
    let sections = schema["properties"].as_object().unwrap();
    let defaults = serde_json::to_value(Config::default()).unwrap();
    assert!(defaults.as_object().unwrap().keys().all(|section| sections.contains_key(section)));
    assert_eq!(schema["additionalProperties"], false);
}

proptest::proptest! {
    #[test]
    fn parse_never_panics_on_arbitrary_text(text in "\\PC{0,80}|(node|http|log):\n  [a-z_]{1,9}: \\PC{0,20}\n") {
        let _ = parse("f", &text, &[], no_env());
        let _ = parse("f", "", &[format!("node.zone={text}")], no_env());
    }
}

#[test]
fn plain_yaml_scalars_are_parsed_as_the_field_type() {
    let text = "tls: {peers: off}\nnode: {rack: 01, zone: no, machine: 1.10}\nworkers: {pack: off}";
    let Config { tls, node, workers, .. } =
        parse("file", text, &["node.weight=5".into()], no_env()).unwrap();
    assert_eq!((tls.peers, workers.pack), (Some(TlsLevel::Off), false));
    assert_eq!([node.rack, node.zone, node.machine], ["01", "no", "1.10"]);
    let error = parse_error("tls:\n  peers: never\n");
    assert!(error.contains("line 2") && !error.contains('\n'), "{error}");
}

#[test]
fn feature_level_is_held_by_a_variable_without_a_section() {
    let held = |value: &str| {
        let environment = [(FEATURE_LEVEL_VARIABLE.to_owned(), value.to_owned())];
        parse("test", "", &[], environment.into_iter()).map(|config| config.node.feature_level_max)
    };
    assert_eq!(held(""), Ok(None));
    assert_eq!(held("8"), Ok(Some(8)));
    assert!(held("7").unwrap_err().to_string().contains("at least 8"));
    assert!(held("0.8").unwrap_err().to_string().contains(FEATURE_LEVEL_VARIABLE));
}
