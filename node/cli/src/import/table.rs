//! Detects a CSV or TSV file's separator, header, and key and value columns.
//!
//! The layout is inferred from the first records. If it is ambiguous, the user must choose, because
//! a wrong guess would store every record incorrectly.

use std::fmt;

use super::csv::{AfterQuote, Cell, RecordParser, is_blank};
use super::layout::{DetectionError, InputFormat, Layout, ReadOptions};
use super::line::{ImportValue, Pair, pair};
use crate::output::counted;

/// The maximum number of records sampled at the start of the file.
const SAMPLE_RECORDS: usize = 1_000;
/// A header must be among this many first records.
const HEADER_WITHIN: usize = 10;
/// A first line that consists of two of these names is probably a header.
const COMMON_COLUMN_NAMES: [&str; 16] = [
    "id",
    "key",
    "name",
    "value",
    "code",
    "title",
    "word",
    "text",
    "description",
    "count",
    "price",
    "date",
    "email",
    "type",
    "number",
    "url",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableLayout {
    pub separator: u8,
    /// Whether a space follows every separator and is part of it.
    pub spaced: bool,
    /// The number of records before the data, up to and including the header.
    pub header_records: u64,
    /// Zero-based, like `value_column`.
    pub key_column: usize,
    pub value_column: usize,
    /// How many cells a record may have.
    pub width: usize,
    /// Whether empty cells follow the column names in the header.
    pub has_trailing_cells: bool,
    pub header: Option<Vec<String>>,
}

impl TableLayout {
    /// Extracts a record's key and value. Returns `None` for a blank record or a repeated header.
    pub fn pair(&self, mut cells: Vec<Cell>) -> Result<Option<Pair>, String> {
        let repeats_header = || {
            let header = self.header.as_ref()?;
            Some(names(&cells).eq(header.iter().map(String::as_str)))
        };
        if is_blank(&cells) || repeats_header() == Some(true) {
            return Ok(None);
        }
        cells.truncate(filled(&cells).max(self.width));
        let (found, separator) = (cells.len(), separator_name(self.separator));
        if found > self.width {
            return Err(format!(
                "it has {found} cells, not {}: a cell that contains a {separator} must be quoted",
                self.width
            ));
        }
        let last = self.key_column.max(self.value_column);
        if found <= last {
            return Err(format!(
                "it has {} separated by {separator}, not {}",
                counted(found as u64, "cell"),
                self.width
            ));
        }
        let mut take = |column: usize| std::mem::take(&mut cells[column].text);
        let (key, value) = (take(self.key_column), take(self.value_column));
        pair(key, ImportValue::plain(value.into())).map(Some)
    }
}

fn separator_name(separator: u8) -> String {
    if separator == b'\t' { "tab".into() } else { format!("`{}`", char::from(separator)) }
}

impl fmt::Display for TableLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CSV, {}, {} columns, ", separator_name(self.separator), self.width)?;
        let Some(header) = &self.header else {
            f.write_str("no header")?;
            return match (self.key_column, self.value_column) {
                (0, 1) => Ok(()),
                (key, value) => {
                    write!(f, ", key in column {}, value in column {}", key + 1, value + 1)
                }
            };
        };
        write!(f, "header: {}", header.join(","))?;
        match (&header[self.key_column], &header[self.value_column]) {
            (key, value) if self.width > 2 || (self.key_column, self.value_column) != (0, 1) => {
                write!(f, "; `{key}` is the key, `{value}` the value")
            }
            _ => Ok(()),
        }
    }
}

/// Detects the byte that ends lines: a line feed, or a bare carriage return from old programs.
/// Quoted cells are ignored, because Excel on a Mac uses a carriage return between records but a
/// line feed within a cell.
pub fn line_end(text: &[u8]) -> u8 {
    let is_separator = |byte: &u8| matches!(byte, b'\t' | b',' | b';' | b'|' | b'{');
    let text: Vec<u8> = text.split(|byte| *byte == b'"').step_by(2).flatten().copied().collect();
    let mut parts = text.split(|byte| *byte == b'\r').filter(|part| !part.trim_ascii().is_empty());
    let has_only_cr = !text.contains(&b'\n') && text.contains(&b'\r');
    if has_only_cr && parts.all(|part| part.iter().any(is_separator)) { b'\r' } else { b'\n' }
}

/// Returns the lines with their endings, omitting a last line that the sample has cut off.
fn lines(text: &[u8], is_complete: bool) -> impl Iterator<Item = &[u8]> {
    let end = line_end(text);
    text.split_inclusive(move |byte| *byte == end)
        .filter(move |line| is_complete || line.ends_with(&[end]))
}

/// The first records of a text, split by one candidate separator.
struct Sample {
    separator: u8,
    /// Includes blank records, and stops at the first quoting error.
    records: Vec<Vec<Cell>>,
    /// Whether the quoting is valid CSV.
    is_well_quoted: bool,
}

impl Sample {
    fn parse(text: &[u8], is_complete: bool, separator: u8) -> Self {
        let (mut records, mut record) = (Vec::new(), RecordParser::new(separator, false));
        let mut in_record = false;
        for line in lines(text, is_complete) {
            match record.push_line(line) {
                Ok(ends) => in_record = !ends,
                Err(AfterQuote) => return Self { separator, records, is_well_quoted: false },
            }
            if !in_record {
                records.push(record.cells());
            }
            if records.len() == SAMPLE_RECORDS {
                break;
            }
        }
        Self { separator, records, is_well_quoted: !(in_record && is_complete) }
    }

    /// Returns the number of records with several cells, and the number of non-blank records.
    fn split_counts(&self, header_records: usize) -> (usize, usize) {
        let filled = || self.records.iter().skip(header_records).filter(|cells| !is_blank(cells));
        (filled().filter(|cells| cells.len() > 1).count(), filled().count())
    }
}

/// Returns the number of cells, not counting trailing blank ones.
fn filled(cells: &[Cell]) -> usize {
    let has_content = |cell: &Cell| !is_blank(std::slice::from_ref(cell));
    cells.iter().rposition(has_content).map_or(0, |last| last + 1)
}

fn names(cells: &[Cell]) -> impl Iterator<Item = &str> {
    cells[..filled(cells)].iter().map(name)
}

fn name(cell: &Cell) -> &str {
    std::str::from_utf8(cell.text.trim_ascii()).unwrap_or_default()
}

/// Whether the quotes in a tab-separated text are CSV quoting rather than data.
fn uses_csv_quoting(text: &[u8], is_complete: bool) -> bool {
    let Sample { records, is_well_quoted, .. } = Sample::parse(text, is_complete, b'\t');
    let mut filled = records.iter().filter(|cells| !is_blank(cells)).peekable();
    let doubled = records.iter().flatten().any(|cell| cell.has_escaped_quote);
    // Spreadsheets quote cells that contain these bytes.
    let needs_quotes =
        |cell: &Cell| cell.text.iter().any(|byte| matches!(byte, b'\n' | b'\r' | b'\t'));
    let has_needed_quotes = records.iter().flatten().any(|cell| cell.quoted && needs_quotes(cell));
    let all_keys_quoted = filled.peek().is_some() && filled.all(|cells| cells[0].quoted);
    is_well_quoted && (doubled || has_needed_quotes || all_keys_quoted)
}

pub fn detect_layout(
    text: &[u8],
    is_complete: bool,
    options: &ReadOptions,
) -> Result<Layout, DetectionError> {
    let declared = declared_separator(text);
    let separators = match (options.separator.or(declared), options.format) {
        (Some(separator), _) => vec![separator],
        (None, Some(InputFormat::Tsv)) => vec![b'\t'],
        _ => vec![b'\t', b';', b',', b'|'],
    };
    let samples: Vec<Sample> =
        separators.iter().map(|candidate| Sample::parse(text, is_complete, *candidate)).collect();
    let is_plain_tsv = |separator: u8, table: &TableLayout| {
        let plain = (table.key_column, table.value_column, table.width) == (0, 1, 2);
        let csv_requested = options.format == Some(InputFormat::Csv) || options.separator.is_some();
        let tsv = options.format == Some(InputFormat::Tsv);
        separator == b'\t'
            && plain
            && !csv_requested
            && (tsv || !(table.has_trailing_cells || uses_csv_quoting(text, is_complete)))
    };
    let numbers = options.columns.as_ref().and_then(columns);
    if numbers.is_none() {
        for Sample { separator, records, .. } in &samples {
            if let Some(table) = with_header(*separator, records, options.columns.as_ref())? {
                return Ok(match is_plain_tsv(*separator, &table) {
                    true => Layout::Lines(table.header_records),
                    false => Layout::Table(table),
                });
            }
        }
    }
    if let (None, Some([key, value])) = (numbers, &options.columns) {
        return Err(DetectionError {
            message: format!("no header with the columns `{key}` and `{value}` was found"),
            hint: "use the names in the file's header, or column numbers: --columns 1,2".into(),
        });
    }
    let mut filled = lines(text, is_complete).filter(|line| !line.trim_ascii().is_empty());
    let first_line_has_tab = filled.next().is_none_or(|line| line.contains(&b'\t'));
    let is_unconstrained = options.format != Some(InputFormat::Csv)
        && numbers.is_none()
        && options.separator.is_none();
    if options.format == Some(InputFormat::Tsv) && numbers.is_none() {
        return Ok(Layout::Lines(0));
    }
    if is_unconstrained
        && first_line_has_tab
        && declared.is_none()
        && !uses_csv_quoting(text, is_complete)
    {
        return Ok(Layout::Lines(0));
    }
    let header_records = usize::from(declared.is_some());
    let Sample { separator, records, .. } = choose_separator(&samples, header_records)?;
    let separator = *separator;
    let table = without_header(separator, &records[header_records..], numbers)?;
    Ok(match is_plain_tsv(separator, &table) {
        true => Layout::Lines(header_records as u64),
        false => Layout::Table(TableLayout { header_records: header_records as u64, ..table }),
    })
}

/// Returns the separator declared by an Excel-style first line such as `sep=;`.
fn declared_separator(text: &[u8]) -> Option<u8> {
    let first = lines(text, true).next()?.trim_ascii_end();
    let first =
        first.strip_prefix(b"\"").map_or(first, |text| text.strip_suffix(b"\"").unwrap_or(text));
    match first {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator] => Some(*separator),
        // The declared separator is a tab, which was trimmed above.
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'='] => Some(b'\t'),
        _ => None,
    }
}

/// Parses column numbers, which start at 1, into indexes.
fn columns(columns: &[String; 2]) -> Option<(usize, usize)> {
    let number = |text: &String| text.parse::<usize>().ok().filter(|number| *number > 0);
    Some((number(&columns[0])? - 1, number(&columns[1])? - 1))
}

/// Returns the layout if a header names the key and value columns.
fn with_header(
    separator: u8,
    records: &[Vec<Cell>],
    columns: Option<&[String; 2]>,
) -> Result<Option<TableLayout>, DetectionError> {
    let wanted = columns.map_or(["key", "value"], |[key, value]| [key.as_str(), value.as_str()]);
    let column_of =
        |cells: &[Cell], name: &str| names(cells).position(|cell| cell.eq_ignore_ascii_case(name));
    let found = records.iter().take(HEADER_WITHIN).enumerate().find_map(|(index, cells)| {
        Some((index, column_of(cells, wanted[0])?, column_of(cells, wanted[1])?))
    });
    let Some((index, key, value)) = found else { return Ok(None) };
    let header: Vec<String> = names(&records[index]).map(str::to_owned).collect();
    // Only a title, which has one cell, may precede the header. A wider line may be data.
    if let Some(above) = records[..index].iter().position(|cells| filled(cells) > 1) {
        let (above, index) = (above + 1, index + 1);
        return Err(DetectionError {
            message: format!("line {above} comes before the header on line {index}"),
            hint: "remove it, or select the columns by number: --columns 1,2".into(),
        });
    }
    Ok(Some(TableLayout {
        separator,
        spaced: spaced(&records[index..]),
        header_records: index as u64 + 1,
        key_column: key,
        value_column: value,
        width: header.len(),
        has_trailing_cells: records[index].len() > header.len(),
        header: Some(header),
    }))
}

/// Whether a space follows each separator.
fn spaced(records: &[Vec<Cell>]) -> bool {
    let cells =
        || records.iter().flat_map(|cells| cells.iter().skip(1)).filter(|cell| !cell.quoted);
    let filled = || cells().filter(|cell| !cell.text.is_empty());
    filled().count() > 1 && filled().all(|cell| cell.text.starts_with(b" "))
}

/// Chooses the separator that splits every record, or else most records.
fn choose_separator(samples: &[Sample], header_records: usize) -> Result<&Sample, DetectionError> {
    let splits_all = |sample: &&Sample| {
        let (several, filled) = sample.split_counts(header_records);
        sample.is_well_quoted && several > 0 && several == filled
    };
    let mut all: Vec<&Sample> = samples.iter().filter(splits_all).collect();
    let has_alternatives = all.len() > 1;
    all.retain(|sample| {
        !(has_alternatives && sample.separator == b',' && is_decimal(&sample.records))
    });
    match all[..] {
        [candidate] => return Ok(candidate),
        [] => {}
        _ => {
            let candidates: Vec<String> =
                all.iter().map(|sample| separator_name(sample.separator)).collect();
            return Err(DetectionError {
                message: format!(
                    "the separator is ambiguous: it could be {}",
                    candidates.join(" or ")
                ),
                hint: "specify the separator, as in --separator ';'".into(),
            });
        }
    }
    // Settle for most records. Validation later reports the others as errors.
    let best = samples.iter().max_by_key(|sample| sample.split_counts(header_records).0);
    let splits_most = |sample: &&Sample| matches!(sample.split_counts(header_records), (several, filled) if 2 * several > filled);
    best.filter(splits_most).ok_or_else(|| DetectionError {
        message: "there is no tab, comma, semicolon or | between key and value in its first lines"
            .into(),
        hint:
            "use key<TAB>value lines, CSV or JSON, or specify the separator, as in --separator ':'"
                .into(),
    })
}

/// Whether every comma is between digits, and so is probably a decimal comma.
fn is_decimal(records: &[Vec<Cell>]) -> bool {
    let filled = || records.iter().filter(|cells| !is_blank(cells));
    filled().flat_map(|cells| cells.windows(2)).all(|pair| {
        let before = pair[0].text.last().is_some_and(u8::is_ascii_digit);
        before && pair[1].text.first().is_some_and(u8::is_ascii_digit)
    })
}

/// Returns the layout of a table without a header. Fails if the first record could be a header.
fn without_header(
    separator: u8,
    records: &[Vec<Cell>],
    numbers: Option<(usize, usize)>,
) -> Result<TableLayout, DetectionError> {
    let rows: Vec<&Vec<Cell>> = records.iter().filter(|cells| !is_blank(cells)).collect();
    let mut widths: Vec<usize> =
        rows.iter().map(|cells| filled(cells)).filter(|w| *w > 1).collect();
    widths.sort_unstable();
    // Use the most common width. Validation later rejects any wider record.
    let width =
        widths.chunk_by(|a, b| a == b).max_by_key(|same| same.len()).map_or(2, |same| same[0]);
    let table = |key, value, width| TableLayout {
        separator,
        spaced: spaced(records),
        header_records: 0,
        key_column: key,
        value_column: value,
        width,
        has_trailing_cells: false,
        header: None,
    };
    if let Some((key, value)) = numbers {
        return Ok(table(key, value, width.max(key.max(value) + 1)));
    }
    if width > 2 {
        return Err(DetectionError {
            message: format!("it has {width} columns and no header that names `key` and `value`"),
            hint: "select the key and value columns by number or name: --columns 1,2".into(),
        });
    }
    if let Some(first) = rows.first().filter(|_| looks_like_header(&rows)) {
        let first: Vec<&str> = names(first).collect();
        let first = first.join(",");
        return Err(DetectionError {
            message: format!("its first line, {first}, could be a header or data"),
            hint: format!("use --columns {first} if it is a header, --columns 1,2 if it is data"),
        });
    }
    Ok(table(0, 1, 2))
}

/// Whether the first record is probably a header: it consists of common column names, or it is the
/// only record whose value is not a number.
fn looks_like_header(rows: &[&Vec<Cell>]) -> bool {
    let [first, rest @ ..] = rows else { return false };
    let title =
        |name: &str| COMMON_COLUMN_NAMES.iter().any(|title| name.eq_ignore_ascii_case(title));
    let number = |cells: &Vec<Cell>| {
        let text = cells.get(1).and_then(|cell| std::str::from_utf8(&cell.text).ok()).unwrap_or("");
        text.trim().replace(',', ".").parse::<f64>().is_ok()
    };
    let has_common_names = names(first).count() == 2 && names(first).all(title);
    has_common_names || (rest.len() > 1 && !number(first) && rest.iter().all(|cells| number(cells)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(text: &str, options: &ReadOptions) -> Result<String, String> {
        let found = detect_layout(text.as_bytes(), true, options);
        found
            .map(|layout| layout.to_string())
            .map_err(|error| format!("{} -> {}", error.message, error.hint))
    }

    fn guessed(text: &str) -> Result<String, String> {
        describe(text, &ReadOptions::default())
    }

    #[test]
    fn layout_detection_handles_common_tables() {
        let (tsv, comma) = ("TSV, no header", "CSV, `,`, 2 columns, no header");
        for (text, description) in [
            ("apple\t1\npear\t2\n", tsv),
            ("apple\tred\tround\npear\tgreen\n", tsv),
            ("apple\t\"1\"\npear\t\"say \\\"hi\\\"\"\n", tsv),
            ("", tsv),
            ("key\tvalue\napple\t1\n", "TSV, header: key, value"),
            ("apple,1\npear,2\n", comma),
            ("apple, 1\npear, 2\n", comma),
            ("apple,\"red, juicy\"\npear,\n\n,,\n", comma),
            ("sep=;\r\napple;1\r\n", "CSV, `;`, 2 columns, no header"),
            ("apple;1,50\npear;2,30\n", "CSV, `;`, 2 columns, no header"),
            ("apple|1\rpear|2\r", "CSV, `|`, 2 columns, no header"),
            ("apple,\"1\n2\"\rpear,2\r", "CSV, `,`, 2 columns, no header"),
            ("\"apple\"\t\"1\"\n\"pear\"\t\"2\"\n", "CSV, tab, 2 columns, no header"),
            ("apple\t\"say \"\"hi\"\"\"\npear\t2\n", "CSV, tab, 2 columns, no header"),
            ("apple\t\"two\nlines\"\npear\t2\n", "CSV, tab, 2 columns, no header"),
            ("apple\t\"a\ttab\"\npear\t2\n", "CSV, tab, 2 columns, no header"),
            ("key\tvalue\t\napple\t1\t\n", "CSV, tab, 2 columns, header: key,value"),
            ("Fruit\n\nKey , Value\napple, 1\n", "CSV, `,`, 2 columns, header: Key,Value"),
            (
                "key;note;value\na;b;c\n",
                "CSV, `;`, 3 columns, header: key,note,value; `key` is the key, `value` the value",
            ),
        ] {
            assert_eq!(guessed(text).as_deref(), Ok(description), "{text}");
        }
    }

    #[test]
    fn ambiguous_layout_fails_with_a_hint() {
        for (text, expected_message, expected_hint) in [
            ("a,b;c\nd,e;f\n", "could be `;` or `,`", "--separator"),
            ("a,b,c\nd,e,f\n", "has 3 columns", "--columns 1,2"),
            ("name,price\napple,1\n", "could be a header or data", "--columns name,price"),
            ("fruit,euro\napple,1\npear,2.5\n", "could be a header", "--columns 1,2"),
            ("apple=1\npear=2\n", "no tab, comma, semicolon or |", "--separator"),
            ("a,b\nkey,value\nc,d\n", "line 1 comes before the header", "--columns 1,2"),
        ] {
            let description = guessed(text).unwrap_err();
            let (found, hint) = description.split_once(" -> ").unwrap();
            assert!(
                found.contains(expected_message) && hint.contains(expected_hint),
                "{text}: {description}"
            );
        }
    }

    #[test]
    fn explicit_columns_and_separator_override_detection() {
        let columns = |key: &str, value: &str| Some([key.to_owned(), value.to_owned()]);
        let named =
            |columns, separator| ReadOptions { columns, separator, ..ReadOptions::default() };
        let three = "id,name,price\n1,apple,5\n";
        let by_name =
            "CSV, `,`, 3 columns, header: id,name,price; `name` is the key, `price` the value";
        assert_eq!(describe(three, &named(columns("name", "price"), None)).as_deref(), Ok(by_name));
        let by_number = "CSV, `,`, 3 columns, no header, key in column 3, value in column 1";
        assert_eq!(describe(three, &named(columns("3", "1"), None)).as_deref(), Ok(by_number));
        assert!(
            describe(three, &named(columns("name", "euro"), None)).unwrap_err().contains("`euro`")
        );
        let colon = describe("apple:1\npear:2\n", &named(None, Some(b':')));
        assert_eq!(colon.as_deref(), Ok("CSV, `:`, 2 columns, no header"));
        let tabs = "key\tvalue\napple\t1\n";
        assert_eq!(
            describe(tabs, &named(columns("1", "2"), None)).as_deref(),
            Ok("TSV, no header")
        );
    }

    #[test]
    fn table_records_yield_pairs_or_clear_errors() {
        let text = "key;value;note\napple;1;a\n";
        let Ok(Layout::Table(table)) =
            detect_layout(text.as_bytes(), true, &ReadOptions::default())
        else {
            panic!()
        };
        let pair = |line: &str| {
            let mut record = RecordParser::new(b';', false);
            record.push_line(line.as_bytes()).unwrap();
            table.pair(record.cells())
        };
        let apple = pair("apple;1;;;").unwrap().unwrap();
        assert_eq!((&apple.key[..], &apple.values[0].bytes[..]), (&b"apple"[..], &b"1"[..]));
        assert_eq!(pair(";;"), Ok(None));
        assert_eq!(pair("key;value;note"), Ok(None), "two concatenated files");
        assert!(pair("apple;1;a;b").unwrap_err().contains("4 cells, not 3"));
        assert!(pair("apple").unwrap_err().contains("1 cell separated by `;`"));
        assert!(pair(";1").unwrap_err().contains("the key is empty"));
    }
}
