//! Reads `tests/stored/keys.txt`, which says what the recorded clusters hold.

const KEYS: &str = include_str!("../../stored/keys.txt");

#[derive(Clone, Copy, PartialEq)]
pub enum Step {
    Store,
    Read,
    Change,
}

/// Returns the requests of one kind for a minor version and one of the three copies, each with its
/// expected answer.
pub fn requests(version: u8, step: Step, copy: u8) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for case in KEYS.split("\n[").skip(1) {
        let (since, rest) = case.split_once(']').unwrap();
        for line in rest.lines().skip(1).filter(|_| since.parse::<u8>().unwrap() <= version) {
            let line = line.replace('#', &copy.to_string()).replace('@', &"x".repeat(5_000));
            let (kind, (request, answer)) = match (line.split_once(" => "), line.split_once(" -> "))
            {
                (Some(read), _) => (Step::Read, read),
                (_, Some(change)) => (Step::Change, change),
                _ => (Step::Store, (&*line, "")),
            };
            if kind == step && !request.is_empty() {
                found.push((request.to_owned(), answer.to_owned()));
            }
        }
    }
    found
}

/// Like [`requests`], for all three copies.
pub fn all_requests(version: u8, step: Step) -> Vec<(String, String)> {
    (1..=3).flat_map(|copy| requests(version, step, copy)).collect()
}
