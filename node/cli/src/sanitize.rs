//! Escapes control characters in untrusted text before it reaches a terminal.
//!
//! A server or an impostor must not be able to colour lines, move the cursor or forge a line of
//! output. Machine-readable output is not altered.

use std::borrow::Cow;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Escapes control characters, line separators and bidirectional controls.
pub fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match needs_escape(character) {
            true => out.extend(character.escape_default()),
            false => out.push(character),
        }
    }
    Cow::Owned(out)
}

fn needs_escape(character: char) -> bool {
    let ends_line = matches!(character, '\u{2028}' | '\u{2029}');
    let is_bidi_control = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    character.is_control() || ends_line || is_bidi_control
}

/// Parses a JSON response, escaping every string in it.
pub fn parse_escaped<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let mut value = serde_json::from_slice(json)?;
    escape_all(&mut value);
    serde_json::from_value(value)
}

/// Returns a copy with every string escaped. Fails if the value does not round-trip through JSON.
pub fn escaped_copy<T: Serialize + DeserializeOwned>(value: &T) -> serde_json::Result<T> {
    parse_escaped(&serde_json::to_vec(value)?)
}

fn escape_all(value: &mut Value) {
    match value {
        Value::String(text) => {
            if let Cow::Owned(other) = escaped(text) {
                *text = other;
            }
        }
        Value::Array(values) => values.iter_mut().for_each(escape_all),
        Value::Object(fields) => {
            let escape = |(name, mut value): (String, Value)| {
                escape_all(&mut value);
                (escaped(&name).into_owned(), value)
            };
            *fields = std::mem::take(fields).into_iter().map(escape).collect();
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escaped("milk, \u{e4}\u{5d0} \\"), "milk, \u{e4}\u{5d0} \\");
        assert_eq!(escaped("a\u{1b}[2J\r\nSAFE"), "a\\u{1b}[2J\\r\\nSAFE");
        assert_eq!(escaped("\u{9b}1m\u{202e}x\u{7f}"), "\\u{9b}1m\\u{202e}x\\u{7f}");
    }

    #[test]
    fn escaping_covers_every_string_of_a_response() {
        let response = json!({"a\n": ["\u{7}", {"b": "\t"}], "n": 1.5, "ok": "as it is"});
        let expected = json!({"a\\n": ["\\u{7}", {"b": "\\t"}], "n": 1.5, "ok": "as it is"});
        assert_eq!(escaped_copy(&response).unwrap(), expected);
    }
}
