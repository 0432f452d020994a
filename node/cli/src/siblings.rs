//! Parses and displays the siblings of a key, and explains how to resolve them.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

use super::failure::Failure;
use super::output;

/// Widest value that the table shows, in characters.
const VALUE_WIDTH: usize = 48;

/// One of several concurrent values, as the node lists them with status 300.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// Short name of the sibling, for `?vtag=`.
    pub vtag: String,
    #[serde(default)]
    pub content_type: Option<String>,
    /// The value in base64; none for a tombstone.
    #[serde(default)]
    pub value_b64: Option<String>,
    #[serde(default)]
    pub modified: serde_json::Value,
    /// Whether it is a deletion that is concurrent with the values.
    #[serde(default)]
    pub tombstone: bool,
}

/// Parses the body of a 300 response.
pub fn parse(body: &[u8]) -> Result<Vec<Sibling>, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        Failure::error(
            format!("the list of siblings cannot be read: {error}"),
            "check that `kvasir version` matches the nodes",
        )
    })
}

pub fn render_table(siblings: &[Sibling]) -> String {
    let rows = siblings.iter().map(|sibling| {
        let value = sibling.value_b64.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok());
        let (size, preview) = match (&value, sibling.tombstone) {
            (_, true) => ("-".to_owned(), "(deleted)".to_owned()),
            (Some(value), _) => {
                (output::grouped(value.len() as u64), output::preview(value, VALUE_WIDTH))
            }
            (None, _) => ("-".to_owned(), "(no value in the response)".to_owned()),
        };
        let modified = match &sibling.modified {
            serde_json::Value::String(text) => text.clone(),
            serde_json::Value::Null => "-".to_owned(),
            other => other.to_string(),
        };
        let kind = sibling.content_type.clone().unwrap_or_else(|| "-".into());
        vec![sibling.vtag.clone(), modified, size, kind, preview]
    });
    output::table(&["VTAG", "MODIFIED", "BYTES", "TYPE", "VALUE"], &[2], rows.collect())
}

/// Builds the error that explains how to resolve siblings.
pub fn conflict(
    (bucket, key): (&str, &str),
    server: &str,
    count: usize,
    causal_context: Option<&str>,
) -> Failure {
    let options = ["--context", causal_context.unwrap_or("CONTEXT")];
    let command = suggest("put", &[bucket, key, "VALUE"], &options, server);
    Failure::new(
        super::Exit::Siblings,
        format!("{bucket}/{key} holds {count} concurrent values"),
        format!("resolve the conflict by writing one value: {command}"),
    )
}

/// Builds a command that, pasted into the same shell, reaches the servers in `server`.
pub fn suggest(name: &str, arguments: &[&str], options: &[&str], server: &str) -> String {
    let mut options = options.to_vec();
    if server != std::env::var("KVASIR_URL").as_deref().unwrap_or(super::servers::DEFAULT_SERVERS) {
        options.extend(["--server", server]);
    }
    let words = match arguments.iter().any(|argument| argument.starts_with('-')) {
        true => [&options[..], &["--"], arguments].concat(),
        false => [arguments, &options].concat(),
    };
    let words = shlex::Quoter::new().allow_nul(true).join(words);
    format!("kvasir {name} {}", words.expect("only a NUL can be refused"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siblings_render_as_a_table() {
        let body = br#"[
            {"vtag":"00000000000000a1","content_type":"text/plain","value_b64":"bWlsaw==",
             "modified":"2026-11-22T10:00:00Z","tombstone":false},
            {"vtag":"00000000000000b2","content_type":null,"value_b64":"AAE=","modified":null,
             "tombstone":false},
            {"vtag":"00000000000000c3","tombstone":true,"later_field":1}
        ]"#;
        let siblings = parse(body).unwrap();
        assert_eq!(
            render_table(&siblings),
            "\
VTAG              MODIFIED              BYTES  TYPE        VALUE
00000000000000a1  2026-11-22T10:00:00Z      4  text/plain  milk
00000000000000b2  -                         2  -           0x0001
00000000000000c3  -                         -  -           (deleted)"
        );
        assert!(parse(b"milk").is_err());
    }

    #[test]
    fn conflict_hint_is_a_valid_shell_command() {
        let failure = conflict(("default", "it's"), "host:1", 2, Some("tok"));
        assert_eq!(failure.exit.code(), 5);
        assert!(
            failure
                .hint
                .ends_with(r#"kvasir put default "it's" VALUE --context tok --server host:1"#),
            "{failure}"
        );
        let command = suggest("where", &["b", "-x"], &[], "host:1");
        assert_eq!(command, "kvasir where --server host:1 -- b -x");
    }
}
