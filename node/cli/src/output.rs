//! Tables, colours and number formatting shared by all commands.
//!
//! Results go to standard output, progress to standard error. Colour and progress bars need a
//! terminal and no `NO_COLOR`. Tables are plain ASCII, so that they render in any font.

use std::io::{IsTerminal, Write};

use clap::ValueEnum;
use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};
use console::Term;
pub use kvasir_admin_api::text::bytes;
pub use kvasir_admin_api::text::{age, grouped};
use serde::Serialize;

use super::failure::{Exit, Failure};
use super::sanitize::escaped;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Table,
    /// JSON with stable field names.
    Json,
}

/// Whether standard error may show progress bars and colour.
pub fn is_stderr_interactive() -> bool {
    Term::stderr().features().colors_supported()
}

/// Whether standard output may use colour.
pub fn is_stdout_coloured() -> bool {
    Term::stdout().features().colors_supported()
}

/// Renders a table, escaping the cells. The columns in `right` are right-aligned.
pub fn table(titles: &[&str], right: &[usize], rows: Vec<Vec<String>>) -> String {
    let rows = rows.iter().map(|row| row.iter().map(|cell| escaped(cell)));
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(titles.to_vec()).add_rows(rows);
    let last = titles.len().saturating_sub(1);
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, if index == last { 0 } else { 2 }));
        if right.contains(&index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let text = table.to_string();
    text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

pub fn print_line(text: &str) -> Result<(), Failure> {
    write_out(format!("{text}\n").as_bytes())
}

/// Writes raw bytes to standard output. A closed pipe is not an error.
pub fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(Failure::new(
            Exit::Error,
            format!("standard output cannot be written: {error}"),
            "check what the output is redirected to, and whether its disk is full",
        )),
        _ => Ok(()),
    }
}

pub fn print_json<T: Serialize>(value: &T) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|error| {
        Failure::error(format!("the result cannot be encoded as JSON: {error}"), "use `-o table`")
    })?;
    print_line(&text)
}

/// Asks the user a yes/no question. Fails without a terminal.
pub fn confirm(question: &str) -> Result<bool, Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(
            "confirmation requires a terminal; nothing was changed",
            "add --yes to skip the confirmation",
        ));
    }
    eprint!("{question} [y/N] ");
    let mut line = String::new();
    let read = std::io::stdin().read_line(&mut line);
    Ok(read.is_ok() && matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Formats a number with a noun whose plural ends in s: `1 key`, `2,000 keys`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// Formats a key or value on one line of at most `width` characters, in hex if not printable.
pub fn preview(value: &[u8], width: usize) -> String {
    let text = match std::str::from_utf8(value) {
        Ok(text) if !text.chars().any(|c| c.is_control() && c != '\n' && c != '\t') => {
            text.replace('\n', "\\n").replace('\t', "\\t")
        }
        _ => format!("0x{}", hex::encode(&value[..value.len().min(width)])),
    };
    if text.chars().count() <= width {
        return text;
    }
    let cut: String = text.chars().take(width.saturating_sub(3)).collect();
    format!("{cut}...")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn table_is_plain_and_aligned() {
        let rows = vec![
            vec!["a".to_owned(), "1,234".to_owned(), "x y".to_owned()],
            vec!["bcd".to_owned(), "5".to_owned(), String::new()],
        ];
        assert_eq!(
            table(&["NAME", "COUNT", "WHAT"], &[1], rows),
            "NAME  COUNT  WHAT\na     1,234  x y\nbcd       5"
        );
    }

    #[test]
    fn numbers_are_human_readable() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(5 << 30), "5.0 GiB");
        let ages = [900, 59_000, 61_000, 7_200_000, 200_000_000].map(Duration::from_millis);
        assert_eq!(ages.map(age), ["900 ms", "59 s", "1 m", "2 h", "2 d"]);
    }

    #[test]
    fn preview_fits_values_on_one_line() {
        assert_eq!(preview(b"milk", 10), "milk");
        assert_eq!(preview(b"milk\n", 10), "milk\\n");
        assert_eq!(preview(b"a long value", 8), "a lon...");
        assert_eq!(preview(&[0, 255], 10), "0x00ff");
        assert_eq!(preview("\u{1b}[31m".as_bytes(), 20), "0x1b5b33316d");
    }
}
