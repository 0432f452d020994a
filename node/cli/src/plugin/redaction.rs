//! Removes secrets from what `kubectl kvasir report` archives.
//!
//! A name does not show whether its value is secret. So wherever a user can put free text into a
//! pod, only what the operator itself sets is kept.

use kvasir_config::{FEATURE_LEVEL_VARIABLE, INSTALLATION_VARIABLE, UNAUTHENTICATED_VARIABLE};
use kvasir_core::access::token::{TOKEN_PREFIX, Token};
use serde_json::Value;

const REDACTED: &str = "(redacted)";
/// The container of nodes and jobs, whose arguments users cannot set.
const OWN_CONTAINER: &str = "kvasir";
/// The variables that the operator sets, besides the nodes' settings.
const OWN_VARIABLES: [&str; 10] = [
    FEATURE_LEVEL_VARIABLE,
    INSTALLATION_VARIABLE,
    UNAUTHENTICATED_VARIABLE,
    "KVASIR_URL",
    "KVASIR_CA",
    "KVASIR_TOKEN_FILE",
    "TMPDIR",
    "AWS_ENDPOINT_URL",
    "AWS_REGION",
    "AWS_CA_BUNDLE",
];
/// Fields of which no text is kept.
const OPAQUE_FIELDS: [&str; 4] = ["tokenHashes", "command", "volumeAttributes", "flexVolume"];

/// Redacts Kubernetes objects, and drops the API server's bookkeeping.
pub fn redact_objects(value: &mut Value) {
    let fields = match value {
        Value::Array(items) => return items.iter_mut().for_each(redact_objects),
        Value::Object(fields) => fields,
        _ => return,
    };
    fields.remove("managedFields");
    let name = fields.get("name").and_then(Value::as_str).map(str::to_owned);
    let name = name.as_deref();
    for (field, value) in fields {
        match (field.as_str(), value) {
            // Environment variables, and the headers of probes.
            ("value", value) if name.is_some_and(|name| !is_own_variable(name)) => erase(value),
            ("args", value) if name != Some(OWN_CONTAINER) => erase(value),
            (field, value) if OPAQUE_FIELDS.contains(&field) => erase(value),
            // Deployment tools copy the whole object into an annotation.
            ("annotations", Value::Object(annotations)) => {
                let foreign = annotations.iter_mut().filter(|(key, _)| !is_own_annotation(key));
                foreign.for_each(|(_, value)| erase(value));
            }
            // `status.rollout` holds pod templates as JSON text.
            ("template", Value::String(text)) => {
                let mut template = serde_json::from_str(text).unwrap_or_else(|_| REDACTED.into());
                redact_objects(&mut template);
                *text = template.to_string();
            }
            ("httpGet", Value::Object(request)) => {
                if let Some(Value::String(path)) = request.get_mut("path") {
                    *path = without_query(path);
                }
                request.values_mut().for_each(redact_objects);
            }
            (_, value) => redact_objects(value),
        }
    }
}

fn is_own_variable(name: &str) -> bool {
    let is_setting = name.starts_with("KVASIR_") && name.contains("__");
    is_setting || OWN_VARIABLES.contains(&name)
}

fn is_own_annotation(key: &str) -> bool {
    key.starts_with("kvasir.dev/") || key == "kubectl.kubernetes.io/restartedAt"
}

fn erase(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(erase),
        Value::Object(fields) => fields.values_mut().for_each(erase),
        _ => *value = REDACTED.into(),
    }
}

/// Redacts users' tokens, and the credentials and queries of URLs, in any text. JSON stays valid.
pub fn redact_text(text: &str) -> String {
    let ends_word = |letter: char| letter.is_whitespace() || letter == '"';
    let mut redacted = String::with_capacity(text.len());
    for piece in text.split_inclusive(ends_word) {
        // A backslash at the end escapes the quote that follows.
        let word = piece.trim_end_matches(ends_word).trim_end_matches('\\');
        redacted += &without_token(&without_url_secrets(word));
        redacted += &piece[word.len()..];
    }
    redacted
}

fn without_url_secrets(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    // The last `@` counts, because a password may contain any character. An image's digest also
    // follows one.
    match rest.rmatch_indices('@').find(|(at, _)| !rest[*at..].starts_with("@sha256:")) {
        // The `@` may then be within the query.
        Some((at, _)) if rest[..at].contains('?') => format!("{scheme}://{REDACTED}"),
        Some((at, _)) => format!("{scheme}://{REDACTED}{}", without_query(&rest[at..])),
        None => format!("{scheme}://{}", without_query(rest)),
    }
}

fn without_query(url: &str) -> String {
    url.split_once('?').map_or_else(|| url.to_owned(), |(path, _)| format!("{path}?{REDACTED}"))
}

fn without_token(word: &str) -> String {
    match word.find(TOKEN_PREFIX).filter(|at| Token::parse(&word[*at..]).is_some()) {
        Some(at) => format!("{}{REDACTED}", &word[..at]),
        None => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_the_operator_sets_survives_in_a_pod() {
        let variable = |name: &str, value: &str| json!({"name": name, "value": value});
        let template = json!({
            "metadata": {"annotations": {"kapp.k14s.io/original": "hush", "kvasir.dev/inputs": "kept-1"}},
            "spec": {
                "containers": [
                    {"name": "kvasir", "args": ["kept-2"], "env": [
                        variable("KVASIR_NODE__ZONE", "kept-3"), variable("DSN", "hush"),
                        {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "kept-4"}}},
                    ]},
                    {
                        "name": "sidecar", "command": ["hush"], "args": ["--pass", "hush"],
                        "env": [variable("KVASIR_TOKEN", "hush")],
                        "livenessProbe": {"httpGet": {
                            "path": "/kept-5?key=hush", "httpHeaders": [variable("X-Auth", "hush")],
                        }},
                    },
                ],
                "volumes": [{"csi": {"volumeAttributes": {"pass": "hush"}}}],
            },
        });
        let saved = json!({"rollout": {"working": [{"template": template.to_string()}]}});
        for mut object in [json!({"spec": {"template": template}}), json!({"status": saved})] {
            redact_objects(&mut object);
            let text = object.to_string();
            assert!(!text.contains("hush") && text.contains("DSN"), "{text}");
            assert_eq!(text.matches("kept-").count(), 5, "{text}");
        }
    }

    #[test]
    fn text_loses_tokens_and_the_secrets_of_urls() {
        for (text, expected) in [
            ("via http://me:hush@proxy:3128 failed", "via http://(redacted)@proxy:3128 failed"),
            ("http://me:a/b@hush@proxy/x?hush\n", "http://(redacted)@proxy/x?(redacted)\n"),
            ("https://s3/x?user=a@b&key=hush", "https://(redacted)"),
            (r#"{"e":"\"https://s3?hush\" x"}"#, r#"{"e":"\"https://s3?(redacted)\" x"}"#),
            ("token=kv1.shop.hush is wrong", "token=(redacted) is wrong"),
        ] {
            assert_eq!(redact_text(text), expected);
        }
        let harmless = "docker://kvasir@sha256:ab  https://demo:8098/v1 a@b ü?\r\n";
        assert_eq!(redact_text(harmless), harmless);
    }
}
