//! Exit codes, and errors that include a next step.
//!
//! Scripts match on the exit codes, which are stable. Every error message is followed by one line
//! of advice that begins with `try:`.

use std::fmt;
use std::process::ExitCode;

use kvasir_admin_api::Problem;
use kvasir_admin_api::problem::code::UNKNOWN_ROUTE;

use super::sanitize::escaped;

/// The advice when a response comes from the wrong port or from another kind of server.
const WRONG_PORT_ADVICE: &str = "check the address: client commands use the HTTP port (--server), cluster commands the admin \
     port (--admin)";

/// Exit codes of the command line. The argument parser also exits with 2 for invalid usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Ok,
    /// Any failure without a more specific code.
    Error,
    Usage,
    /// Nothing is stored under the key.
    NotFound,
    /// Too few replicas responded, or no server was reached.
    Unavailable,
    /// The key holds several values that the caller has to resolve.
    Siblings,
    /// The condition of a write does not hold.
    ConditionFailed,
    /// An import completed, but the source has data that Kvasir cannot store or use.
    Skipped,
}

impl Exit {
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Error => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Unavailable => 4,
            Self::Siblings => 5,
            Self::ConditionFailed => 6,
            Self::Skipped => 7,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// A command's failure. The message states whether anything was changed, if that is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    /// What happened, without a trailing full stop.
    pub message: String,
    /// What to do next. Printed after `try:`.
    pub hint: String,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { exit, message: message.into(), hint: hint.into() }
    }

    pub fn error(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Exit::Error, message, hint)
    }

    /// The async runtime or a signal handler cannot be set up.
    pub fn cannot_start(error: std::io::Error) -> Self {
        Self::error(
            format!("the process cannot start: {error}"),
            "check the limits on open files and threads (`ulimit -a`)",
        )
    }

    pub fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message, hint)
    }

    pub fn from_response(server: &str, status: u16, body: &[u8]) -> Self {
        let exit = |not_found| match status {
            404 => not_found,
            412 => Exit::ConditionFailed,
            429 | 503 | 504 => Exit::Unavailable,
            _ => Exit::Error,
        };
        // A 404 from another kind of server or the wrong port must not count as a missing key.
        let Ok(problem) = serde_json::from_slice::<Problem>(body) else {
            let text = String::from_utf8_lossy(&body[..body.len().min(200)]).trim().to_owned();
            let message = format!(
                "{server} does not appear to be a Kvasir server: it returned {status} {text}"
            );
            return Self::new(exit(Exit::Error), message, WRONG_PORT_ADVICE);
        };
        if problem.code == UNKNOWN_ROUTE {
            let message =
                format!("{server} appears to be the wrong Kvasir port: {}", problem.detail);
            let advice = format!(
                "{WRONG_PORT_ADVICE}. If it is right, the node may be too old for this command"
            );
            return Self::new(exit(Exit::Error), message, advice);
        }
        let exit = exit(Exit::NotFound);
        let mut message = format!("{} ({}, {status})", problem.detail, problem.code);
        if let (Some(acks), Some(required)) = (fact(&problem, "acks"), fact(&problem, "required")) {
            let counts = format!("{acks} of {required} ");
            if !message.contains(&counts) {
                message += &format!("; {counts}acknowledged");
            }
        }
        match may_be_stored(&problem) {
            Some(true) => message += "; the write may be stored and show up later",
            Some(false) if exit == Exit::Unavailable => message += "; nothing was applied",
            _ => {}
        }
        let hint = command_line_hint(&problem.code).map(str::to_owned).or(problem.hint);
        let next = hint.unwrap_or_else(|| match exit {
            Exit::Unavailable => {
                "`kvasir status` shows which nodes are down; then try again".into()
            }
            Exit::ConditionFailed => {
                "read the current ETag with `kvasir get BUCKET KEY -o json`".into()
            }
            Exit::NotFound => "check bucket and key with `kvasir where BUCKET KEY`".into(),
            _ => "see `kvasir help` for usage".into(),
        });
        Self::new(exit, message, next)
    }

    /// Adds a second step to the advice.
    pub fn then_try(&mut self, step: &str) {
        self.hint = format!("{}; {step}", self.hint.trim_end_matches('.'));
    }

    pub fn print(&self) {
        eprintln!("{self}");
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Escape both, because either may contain text from a server.
        write!(out, "error: {}\ntry: {}", escaped(&self.message), escaped(&self.hint))
    }
}

/// Returns CLI advice for error codes whose own hint refers to HTTP headers or parameters.
fn command_line_hint(code: &str) -> Option<&'static str> {
    Some(match code {
        "token_required" => "pass a token with --token-file FILE, or set KVASIR_TOKEN_FILE",
        "bad_query_value" | "bad_header" | "bad_item" | "bad_settings" | "impossible_settings" => {
            "correct the value that the error names"
        }
        "bad_context" | "context_refused" => {
            "pass the context that `kvasir get BUCKET KEY -o json` prints, unchanged"
        }
        "too_many_siblings" => "merge the siblings, and put the result with the context of `get`",
        "quorum_not_reached" | "owners_unreachable" | "deadline" => {
            "`kvasir status` shows which nodes are down; then try again"
        }
        "overloaded" => "wait a moment, or use another node",
        "restoring" => "wait for the restore, which `kvasir status` shows",
        _ => return None,
    })
}

/// Returns whether a failed write may still be stored, if the response states it.
pub fn may_be_stored(problem: &Problem) -> Option<bool> {
    problem.facts.get("may_be_stored")?.as_bool()
}

fn fact(problem: &Problem, name: &str) -> Option<u64> {
    problem.facts.get(name)?.as_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_match_the_documented_values() {
        let all =
            [Exit::Ok, Exit::Error, Exit::Usage, Exit::NotFound, Exit::Unavailable, Exit::Siblings];
        assert_eq!(all.map(Exit::code), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn problem_maps_to_exit_code_message_and_advice() {
        let body = br#"{"type":"about:blank","title":"t","status":503,"code":"quorum_not_reached",
            "detail":"too few replicas answered","acks":1,"required":2,"may_be_stored":true}"#;
        let failure = Failure::from_response("http://a:1", 503, body);
        assert_eq!(failure.exit, Exit::Unavailable);
        assert_eq!(
            failure.to_string(),
            "error: too few replicas answered (quorum_not_reached, 503); 1 of 2 acknowledged; the \
             write may be stored and show up later\ntry: `kvasir status` shows which nodes are \
             down; then try again"
        );
        let body = br#"{"title":"t","status":400,"code":"bad_query","detail":"d","hint":"do x"}"#;
        let failure = Failure::from_response("http://a:1", 400, body);
        assert_eq!((failure.exit, failure.hint.as_str()), (Exit::Error, "do x"));
    }

    #[test]
    fn http_specific_hints_are_replaced() {
        let body =
            br#"{"title":"t","status":400,"code":"bad_item","detail":"d","hint":"See `detail`."}"#;
        assert!(!Failure::from_response("http://a:1", 400, body).hint.contains("`detail`"));
        let mut failure = Failure::error("m", "Use another node.");
        failure.then_try("resume");
        assert_eq!(failure.hint, "Use another node; resume");
    }

    #[test]
    fn wrong_server_404_is_not_reported_as_not_found() {
        let route = br#"{"title":"t","status":404,"code":"unknown_route","detail":"no such path"}"#;
        for (body, expected) in [
            (&b"<html>"[..], "does not appear to be a Kvasir server"),
            (route, "appears to be the wrong Kvasir port"),
        ] {
            let failure = Failure::from_response("http://a:1", 404, body);
            assert_eq!(failure.exit, Exit::Error);
            assert!(failure.message.starts_with(&format!("http://a:1 {expected}")));
            assert!(failure.hint.contains("--admin"), "{failure}");
        }
        let failure = Failure::from_response("http://a:1", 503, b"<html>");
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.message.ends_with("it returned 503 <html>"), "{failure}");
    }
}
