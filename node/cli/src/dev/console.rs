//! The commands that `kvasir dev` reads from standard input.

use std::collections::BTreeSet;
use std::time::Duration;

use super::links;
use kvasir_config::Duration as ConfigDuration;
use kvasir_config::fault_injection::DELAY_MAX_MS;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsoleCommand {
    /// SIGKILL: the node loses its unsynced writes.
    Kill(usize),
    Start(usize),
    /// SIGSTOP: the node hangs, but its connections stay open.
    Pause(usize),
    /// SIGCONT.
    Resume(usize),
    /// Drops all peer messages between these groups of nodes.
    Partition(Vec<BTreeSet<usize>>),
    /// Delays the peer messages that a node sends.
    Slow(usize, Duration),
    /// Removes all partitions and delays.
    Heal,
    /// Adds a node and moves its share of the data to it.
    Add,
    /// Moves a node's data to the others and removes it.
    Remove(usize),
    Lesson(Lesson),
    Status,
    Help,
    Quit,
}

/// A guided scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lesson {
    /// Two sides of a partition write; the conflict is shown and resolved.
    Siblings,
    /// Both sides of a partition increment a counter; the sum is correct after healing.
    Counters,
    /// Clients race for a lock, also across a partition.
    Lock,
    /// A data center is cut off; local levels go on, and it catches up afterwards.
    Datacenter,
}

impl Lesson {
    const ALL: [Self; 4] = [Self::Siblings, Self::Counters, Self::Lock, Self::Datacenter];

    /// Returns the argument of the `lesson` command.
    pub fn name(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::Counters => "counters",
            Self::Lock => "lock",
            Self::Datacenter => "datacenter",
        }
    }

    fn from_name(name: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|lesson| lesson.name() == name);
        known.ok_or_else(|| {
            let commands = Self::ALL.map(|lesson| format!("`lesson {}`", lesson.name()));
            format!("which lesson? {}", commands.join(", "))
        })
    }
}

pub const HELP: &str = "  kill N              kill node N (SIGKILL)
  start N             restart node N with its data
  pause N             freeze node N (SIGSTOP)
  resume N            resume node N (SIGCONT)
  partition 0 | 1,2   partition the network; unlisted nodes form one more side
  slow N 200ms        delay messages from node N to other nodes; 0ms removes the delay
  heal                remove all network partitions and delays
  add                 add a node and move its share of the data to it
  remove N            move node N's data to the others, then remove and stop it
  lesson siblings     create and resolve a write conflict across a partition
  lesson counters     increment a counter on both sides of a partition
  lesson lock         race for a lock, and see a minority refuse it
  lesson datacenter   lose a data center, and see what goes on; needs --datacenters 2 or more
  status              show the nodes and data safety
  help                show this list
  quit                stop all nodes";

/// Parses a line. `nodes` are the valid node numbers. Returns `None` for a blank line.
pub fn parse(line: &str, nodes: &BTreeSet<usize>) -> Result<Option<ConsoleCommand>, String> {
    let (verb, rest) = line.trim().split_once(char::is_whitespace).unwrap_or((line.trim(), ""));
    let rest = rest.trim();
    let without_arguments = |command| match rest {
        "" => Ok(command),
        extra => Err(format!("`{verb}` takes no arguments, found `{extra}`")),
    };
    let command = match verb {
        "" => return Ok(None),
        "kill" => ConsoleCommand::Kill(parse_node(verb, rest, nodes)?),
        "start" => ConsoleCommand::Start(parse_node(verb, rest, nodes)?),
        "pause" => ConsoleCommand::Pause(parse_node(verb, rest, nodes)?),
        "resume" => ConsoleCommand::Resume(parse_node(verb, rest, nodes)?),
        "partition" => ConsoleCommand::Partition(links::sides(rest, nodes)?),
        "slow" => parse_slow(rest, nodes)?,
        "heal" => without_arguments(ConsoleCommand::Heal)?,
        "add" => without_arguments(ConsoleCommand::Add)?,
        "remove" => ConsoleCommand::Remove(parse_node(verb, rest, nodes)?),
        "lesson" => ConsoleCommand::Lesson(Lesson::from_name(rest)?),
        "status" => without_arguments(ConsoleCommand::Status)?,
        "help" | "?" => without_arguments(ConsoleCommand::Help)?,
        "quit" | "exit" => without_arguments(ConsoleCommand::Quit)?,
        other => return Err(format!("unknown command `{other}`; type help for a list")),
    };
    Ok(Some(command))
}

fn parse_node(verb: &str, rest: &str, nodes: &BTreeSet<usize>) -> Result<usize, String> {
    if rest.is_empty() {
        return Err(format!("{verb} which node? {}", links::describe_nodes(nodes)));
    }
    let number = rest.parse::<usize>().ok().filter(|number| nodes.contains(number));
    number.ok_or_else(|| format!("there is no node `{rest}`: {}", links::describe_nodes(nodes)))
}

fn parse_slow(rest: &str, nodes: &BTreeSet<usize>) -> Result<ConsoleCommand, String> {
    let (number, delay) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let number = parse_node("slow", number, nodes)?;
    if delay.is_empty() {
        return Err(format!("the delay is missing, as in `slow {number} 200ms`"));
    }
    let delay = delay.parse::<ConfigDuration>()?;
    match delay.as_millis() <= DELAY_MAX_MS {
        true => Ok(ConsoleCommand::Slow(number, delay.0)),
        false => Err(format!(
            "the delay can be at most {DELAY_MAX_MS}ms; to isolate the node use `partition \
             {number}`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str, nodes: usize) -> Result<Option<ConsoleCommand>, String> {
        super::parse(line, &(0..nodes).collect())
    }

    #[test]
    fn console_parses_every_command() {
        assert_eq!(parse("  kill 2 ", 3), Ok(Some(ConsoleCommand::Kill(2))));
        assert_eq!(parse("start 0", 3), Ok(Some(ConsoleCommand::Start(0))));
        assert_eq!(parse("pause 1", 3), Ok(Some(ConsoleCommand::Pause(1))));
        assert_eq!(parse("resume 1", 3), Ok(Some(ConsoleCommand::Resume(1))));
        let sides = vec![BTreeSet::from([0]), BTreeSet::from([1, 2])];
        assert_eq!(
            parse("partition 0 | 1,2", 3),
            Ok(Some(ConsoleCommand::Partition(sides.clone())))
        );
        assert_eq!(parse("partition 0", 3), Ok(Some(ConsoleCommand::Partition(sides))));
        let delay = Duration::from_millis(200);
        assert_eq!(parse("slow 2  200ms", 3), Ok(Some(ConsoleCommand::Slow(2, delay))));
        assert_eq!(parse("heal", 3), Ok(Some(ConsoleCommand::Heal)));
        assert_eq!(parse("add", 3), Ok(Some(ConsoleCommand::Add)));
        assert_eq!(parse("remove 1", 3), Ok(Some(ConsoleCommand::Remove(1))));
        for (name, lesson) in [("siblings", Lesson::Siblings), ("counters", Lesson::Counters)] {
            assert_eq!(
                parse(&format!("lesson {name}"), 3),
                Ok(Some(ConsoleCommand::Lesson(lesson)))
            );
        }
        assert_eq!(parse("status", 3), Ok(Some(ConsoleCommand::Status)));
        assert_eq!(parse("exit", 3), Ok(Some(ConsoleCommand::Quit)));
        assert_eq!(parse("   ", 3), Ok(None));
    }

    #[test]
    fn console_rejects_invalid_commands() {
        for bad in ["kill", "kill 3", "kill -1", "kill x", "kill 1 2", "quit 1", "heal 1", "slow"] {
            assert!(parse(bad, 3).is_err(), "{bad}");
        }
        for bad in ["slow 3 1s", "slow 1", "slow 1 x", "slow 1 11s", "lesson", "lesson x", "break"]
        {
            assert!(parse(bad, 3).is_err(), "{bad}");
        }
        assert!(parse("kill 3", 3).unwrap_err().contains("0 to 2"));
        assert!(parse("add 1", 3).is_err() && parse("remove", 3).is_err());
        let holes = BTreeSet::from([0, 2]);
        assert!(super::parse("kill 1", &holes).unwrap_err().contains("the nodes are 0, 2"));
    }

    #[test]
    fn console_accepts_every_command_in_the_help() {
        for line in HELP.lines() {
            let example = line.trim().split_once("  ").unwrap().0.replace('N', "0");
            assert!(parse(&example, 3).is_ok(), "{example}");
        }
    }
}
