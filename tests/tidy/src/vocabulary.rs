//! Names and comments use the terms of the field, as the glossary does.

use crate::{assert_no_violations, sources};

/// Names that say nothing about their subject.
const VAGUE_TYPES: &[&str] = &[
    "Aim", "Answer", "Arrow", "Ask", "Dice", "Duty", "Fate", "Few", "Ground", "Held", "Life",
    "Only", "Order", "Place", "Pulse", "Said", "Say", "Seat", "Seems", "Shelf", "Shown", "Told",
    "Trouble", "Until", "Wanted", "Weather", "What", "Why", "Wish", "Wrong",
];

/// Private words, and the field's term for each.
const PRIVATE_WORDS: &[(&str, &str)] = &[
    ("anew", "again"),
    ("asker", "requester"),
    ("calm", "idle or fault-free"),
    ("heir", "successor"),
    ("in vain", "without a response"),
    ("minted", "assigned a dot"),
    ("minter", "dot allocator"),
    ("patience", "timeout"),
    ("spoilt", "corrupted"),
    ("stand in", "fallback replica"),
    ("story", "scenario"),
    ("vouch", "confirm"),
];

/// Returns the lowercase words of a line, with identifiers split into their parts, and a space
/// before and after each word. Quoted text is left out, because settings and JSON keep their names.
fn words(line: &str) -> String {
    let (mut text, mut previous) = (String::from(" "), ' ');
    for letter in line.split(['"', '`']).step_by(2).flat_map(|part| part.chars().chain([' '])) {
        if !letter.is_alphabetic() || letter.is_uppercase() && previous.is_lowercase() {
            text.push(' ');
        }
        text.extend(letter.to_lowercase().filter(|letter| letter.is_alphabetic()));
        previous = letter;
    }
    text
}

fn violation(line: &str) -> Option<String> {
    let mut tokens = line.split(|c: char| !c.is_alphanumeric() && c != '_');
    let declared = tokens.find(|word| ["struct", "enum", "trait"].contains(word));
    let name = declared.and_then(|_| tokens.next()).filter(|name| VAGUE_TYPES.contains(name));
    if let Some(name) = name {
        return Some(format!("name the type `{name}` by a qualified noun"));
    }
    let words = words(line);
    let (word, term) =
        PRIVATE_WORDS.iter().find(|(word, _)| words.contains(&format!(" {word} ")))?;
    Some(format!("write \"{term}\" for \"{word}\""))
}

#[test]
fn vocabulary_is_that_of_the_field() {
    for line in ["pub struct Told {", "const PATIENCE: u8", "// A stand-in.", "let x = DotMinter;"]
    {
        assert!(violation(line).is_some(), "{line}");
    }
    assert_eq!(violation("struct History; // was \"a story\""), None);
    let mut found = Vec::new();
    for source in sources().iter().filter(|source| source.path != file!()) {
        let lines = source.text.lines().zip(1..);
        let at = |(line, number)| Some(format!("{}:{number}: {}", source.path, violation(line)?));
        found.extend(lines.filter_map(at));
    }
    assert_no_violations("a word that a newcomer would not know", found);
}
