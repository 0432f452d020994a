//! Escapes control characters in untrusted text before it reaches a terminal.
//!
//! A server or an impostor must not be able to colour lines, move the cursor or forge a line of
//! output. Machine-readable output is not altered.

use std::borrow::Cow;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The text with everything escaped that a terminal takes for an order, that ends the line, or that turns the direction
/// of writing.
pub fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(is_order) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 8);
    for letter in text.chars() {
        match is_order(letter) {
            true => out.extend(letter.escape_default()),
            false => out.push(letter),
        }
    }
    Cow::Owned(out)
}

fn is_order(letter: char) -> bool {
    let ends_line = matches!(letter, '\u{2028}' | '\u{2029}');
    let turns = matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    letter.is_control() || ends_line || turns
}

/// Reads an answer, with every text in it escaped.
///
/// # Errors
/// It is no JSON, or not of this form.
pub fn read<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let mut value = serde_json::from_slice(json)?;
    escape_all(&mut value);
    serde_json::from_value(value)
}

/// The same value, with every text in it escaped.
///
/// # Errors
/// It has no JSON form.
pub fn copy<T: Serialize + DeserializeOwned>(value: &T) -> serde_json::Result<T> {
    read(&serde_json::to_vec(value)?)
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
    fn orders_are_shown_and_not_obeyed() {
        assert_eq!(escaped("milk, \u{e4}\u{5d0} \\"), "milk, \u{e4}\u{5d0} \\");
        assert_eq!(escaped("a\u{1b}[2J\r\nSAFE"), "a\\u{1b}[2J\\r\\nSAFE");
        assert_eq!(escaped("\u{9b}1m\u{202e}x\u{7f}"), "\\u{9b}1m\\u{202e}x\\u{7f}");
    }

    #[test]
    fn no_text_of_an_answer_is_left_out() {
        let answer = json!({"a\n": ["\u{7}", {"b": "\t"}], "n": 1.5, "ok": "as it is"});
        let expected = json!({"a\\n": ["\\u{7}", {"b": "\\t"}], "n": 1.5, "ok": "as it is"});
        assert_eq!(copy(&answer).unwrap(), expected);
    }
}
