//! Detects a CSV or TSV file's separator, header, and key and value columns.
//!
//! The layout is inferred from the first records. If it is ambiguous, the user must choose, because
//! a wrong guess would store every record incorrectly.

use super::csv::{Cell, read_record, split_at_tabs};
use super::first_record::{check_first_record, check_numbered};
use super::layout::{DetectionError, InputFormat, Layout, ReadOptions, column_numbers, refuse};
use super::table::{Quotes, TableLayout, filled, names, separator_name};
use super::text::{Lines, line_end};

/// The maximum number of records sampled at the start of the file.
const SAMPLE_RECORDS: usize = 1_000;
/// A header must be among this many first records.
const HEADER_WITHIN: usize = 10;

/// Returns the first records, including blank ones, up to a quoting error.
pub fn sample(text: &[u8], separator: u8) -> Vec<Vec<Cell>> {
    let mut lines = Lines::unchecked(text);
    let next = || lines.next().ok()?.and_then(|_| read_record(&mut lines, separator).ok());
    std::iter::from_fn(next).take(SAMPLE_RECORDS).collect()
}

/// Like [`sample`], for lines in which quotes are data.
fn sample_lines(text: &[u8]) -> Vec<Vec<Cell>> {
    let mut lines = Lines::unchecked(text);
    let next = || lines.next().ok()?.map(|_| split_at_tabs(lines.text()));
    std::iter::from_fn(next).take(SAMPLE_RECORDS).collect()
}

pub fn detect_layout(
    text: &[u8],
    is_complete: bool,
    options: &ReadOptions,
) -> Result<Layout, DetectionError> {
    // A line that the sample has cut off says nothing about the layout.
    let end = line_end(text);
    let last = text.iter().rposition(|byte| *byte == end).filter(|_| !is_complete);
    let text = last.map_or(text, |last| &text[..=last]);
    let mut table = find_columns(text, options)?;
    let is_tsv = options.format == Some(InputFormat::Tsv) && table.separator == b'\t';
    let records = if is_tsv { sample_lines(text) } else { sample(text, table.separator) };
    let (above, rows) = records.split_at(records.len().min(table.header_records as usize));
    let header = table.header.as_ref().and(above.last()).map(Vec::as_slice);
    let rows = Vec::from_iter(rows.iter().map(Vec::as_slice).filter(|cells| filled(cells) > 0));
    let is_numbered = header.is_none() && options.columns.is_some();
    if is_numbered {
        check_numbered(&rows, &table)?;
        // A later record with more commas may have one in its value, which a tab seldom is.
        let judged = rows.iter().take(if table.separator == b'\t' { rows.len() } else { 1 });
        table.width = judged.map(|cells| cells.len()).fold(table.width, usize::max);
    }
    let is_pair = (table.key_column, table.value_column, table.width) == (0, 1, 2);
    let is_csv = options.format == Some(InputFormat::Csv) || options.separator.is_some();
    // A spreadsheet wrote a header that has quotes or empty cells.
    let is_sheet = header.is_some_and(|cells| cells[0].quoted || cells.len() > table.width);
    table.quotes = match table.separator {
        _ if is_tsv => Quotes::Data,
        b'\t' if is_csv => Quotes::Enclose,
        b'\t' if is_pair && !is_sheet && !looks_like_csv(&rows) => Quotes::Data,
        b'\t' => Quotes::Guessed,
        _ => Quotes::Enclose,
    };
    if header.is_none() && !is_numbered && !is_tsv {
        check_first_record(&rows, &table)?;
    }
    let is_named = header.is_some() && options.columns.is_some();
    if is_pair && table.quotes == Quotes::Data && !is_named {
        return Ok(Layout::Lines(table.header_records));
    }
    table.spaced = table.separator != b'\t' && is_spaced(header.into_iter().chain(rows));
    Ok(Layout::Table(table))
}

/// Finds the separator, the header, and the columns of the key and the value.
fn find_columns(text: &[u8], options: &ReadOptions) -> Result<TableLayout, DetectionError> {
    let declared = declared_separator(text);
    let tab = (options.format == Some(InputFormat::Tsv)).then_some(b'\t');
    let given = options.separator.or(declared).or(tab);
    let candidates = given.as_ref().map_or(&b"\t;,|"[..], std::slice::from_ref);
    let numbers = options.columns.as_ref().and_then(column_numbers);
    if numbers.is_none() {
        let wanted = options.columns.as_ref().map_or(["key", "value"], |[key, value]| [key, value]);
        let headers = candidates.iter().filter_map(|one| with_header(text, *one, wanted));
        // A tab within a name shows that the line is TSV, with another separator in its value.
        let has_tab =
            |table: &TableLayout| table.header.iter().flatten().any(|name| name.contains('\t'));
        let headers = headers.filter(|table| given.is_some() || !has_tab(table));
        if let Some(table) = headers.min_by_key(|table| table.header_records) {
            return check_titles(text, candidates, &table).map(|()| table);
        }
        if let Some([key, value]) = &options.columns {
            return refuse(
                format!("no header with the columns `{key}` and `{value}` was found"),
                "use the names in the file's header, or column numbers: --columns 1,2",
            );
        }
    }
    let (key_column, value_column) = numbers.unwrap_or((0, 1));
    Ok(TableLayout {
        separator: given.map_or_else(|| choose_separator(text, candidates, options), Ok)?,
        header_records: u64::from(declared.is_some()),
        key_column,
        value_column,
        width: key_column.max(value_column) + 1,
        ..TableLayout::default()
    })
}

/// Returns the separator declared by an Excel-style first line such as `sep=;`.
fn declared_separator(text: &[u8]) -> Option<u8> {
    let text = text.strip_prefix(b"\"").unwrap_or(text);
    match text.split_at_checked(4)? {
        (name, [separator, b'"' | b'\r' | b'\n', ..]) if name.eq_ignore_ascii_case(b"sep=") => {
            Some(*separator)
        }
        _ => None,
    }
}

/// Returns the layout if a header names the key and value columns.
fn with_header(text: &[u8], separator: u8, [key, value]: [&str; 2]) -> Option<TableLayout> {
    let records = sample(text, separator);
    let column_of = |cells: &[Cell], name: &str| {
        let exact = names(cells).position(|cell| cell == name);
        exact.or_else(|| names(cells).position(|cell| cell.eq_ignore_ascii_case(name)))
    };
    let found = records.iter().take(HEADER_WITHIN).enumerate().find_map(|(index, cells)| {
        let (key, value) = (column_of(cells, key)?, column_of(cells, value)?);
        (key != value).then_some((index, key, value))
    });
    let (index, key_column, value_column) = found?;
    Some(TableLayout {
        separator,
        quotes: Quotes::Enclose,
        spaced: false,
        header_records: index as u64 + 1,
        key_column,
        value_column,
        width: filled(&records[index]),
        header: Some(names(&records[index]).map(str::to_owned).collect()),
    })
}

/// Only titles may precede the header. A line that any possible separator splits may be data.
fn check_titles(text: &[u8], candidates: &[u8], table: &TableLayout) -> Result<(), DetectionError> {
    let (header, separator) = (table.header_records, table.separator);
    let first_split = |separator: &u8| {
        let records = sample(text, *separator);
        records.iter().take(header as usize - 1).position(|cells| filled(cells) > 1)
    };
    let Some(above) = candidates.iter().filter_map(first_split).min() else { return Ok(()) };
    let is_own = first_split(&separator).is_some();
    refuse(
        format!("line {} comes before the header on line {header}", above + 1),
        &format!(
            "remove it{} if it is a title, or use --columns 1,2 if the file has no header",
            if is_own { "" } else { " or give --separator" }
        ),
    )
}

/// Chooses the separator in the first line. A tab outside quotes goes before others unless the file
/// is said to be CSV. Otherwise it is the one that splits the longest run of lines, and then the
/// one between which cells are quoted.
fn choose_separator(
    text: &[u8],
    candidates: &[u8],
    options: &ReadOptions,
) -> Result<u8, DetectionError> {
    let mut lines = text.split(|byte| matches!(byte, b'\r' | b'\n'));
    let first = lines.find(|line| !line.trim_ascii().is_empty());
    let is_csv = options.format == Some(InputFormat::Csv);
    let is_open =
        |line: &&[u8]| is_csv || !line.contains(&b'\t') || has_only_quoted_tabs(text, candidates);
    let Some(first) = first.filter(is_open) else {
        return Ok(b'\t');
    };
    let end = line_end(text);
    let score = |separator: u8| {
        let records = sample(text, separator);
        let run = records.iter().take_while(|cells| cells.len() > 1 || filled(cells) == 0);
        let cells = || run.clone().flatten();
        let breaks = cells().flat_map(|cell| &cell.text).filter(|byte| **byte == end).count();
        (run.clone().count() + breaks, cells().any(|cell| cell.quoted))
    };
    let mut found: Vec<((usize, bool), u8)> =
        candidates.iter().filter(|byte| first.contains(byte)).map(|s| (score(*s), *s)).collect();
    found.sort_unstable();
    match found[..] {
        [] => refuse(
            format!(
                "its first line, {:.60}, is not JSON and has no tab, comma, semicolon or |",
                String::from_utf8_lossy(first)
            ),
            "remove the line if it is a title or a comment, or specify the separator, as in \
             --separator ':'",
        ),
        _ if !is_csv && !first.contains(&b'\t') && is_title_above_tabs(text) => refuse(
            format!(
                "its first line, {:.60}, has no tab, but the others have",
                String::from_utf8_lossy(first)
            ),
            "remove the line if it is a title, or specify the separator, as in --separator ','",
        ),
        [.., (shorter, one), (longest, other)] if shorter == longest => refuse(
            format!(
                "the separator is ambiguous: it could be {} or {}",
                separator_name(other),
                separator_name(one)
            ),
            &match one {
                b'\t' => "specify the separator, as in --separator tab".to_owned(),
                _ => format!("specify the separator, as in --separator '{}'", char::from(other)),
            },
        ),
        [.., (_, separator)] => Ok(separator),
    }
}

/// Whether another separator splits the first record so that all its tabs are in quoted cells.
fn has_only_quoted_tabs(text: &[u8], candidates: &[u8]) -> bool {
    let hides_tabs = |cell: &Cell| cell.quoted || !cell.text.contains(&b'\t');
    candidates.iter().filter(|separator| **separator != b'\t').any(|separator| {
        let records = sample(text.trim_ascii_start(), *separator);
        records.first().is_some_and(|cells| cells.len() > 1 && cells.iter().all(hides_tabs))
    })
}

/// Whether a tab splits every record after the first.
fn is_title_above_tabs(text: &[u8]) -> bool {
    let records = sample(text, b'\t');
    let mut later = records.iter().filter(|cells| filled(cells) > 0).skip(1).peekable();
    later.peek().is_some() && later.all(|cells| cells.len() > 1)
}

/// Whether tab-separated records have the quoting or the empty last column of a spreadsheet.
fn looks_like_csv(rows: &[&[Cell]]) -> bool {
    let all = |test: fn(&&[Cell]) -> bool| !rows.is_empty() && rows.iter().all(test);
    let is_evidence = |cell: &Cell| cell.has_needed_quotes() && !cell.may_be_several_records();
    all(|cells| cells[0].quoted)
        || all(|cells| cells.len() > 2 && filled(cells) <= 2)
        || rows.iter().copied().flatten().any(is_evidence)
}

/// Whether a space follows each separator.
fn is_spaced<'a>(rows: impl Iterator<Item = &'a [Cell]>) -> bool {
    let cells = rows.flat_map(|cells| &cells[1..]);
    let cells: Vec<&Cell> = cells.filter(|cell| !cell.quoted && !cell.text.is_empty()).collect();
    cells.len() > 1 && cells.iter().all(|cell| cell.text.starts_with(b" "))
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
        let tsv = "TSV, no header";
        for (text, description) in [
            ("apple\t1\npear\t2\n", tsv),
            ("apple\tred\tround\npear\tgreen\n", tsv),
            ("apple\t\"1\"\npear\t\"say \\\"hi\\\"\"\n", tsv),
            ("", tsv),
            ("key\tvalue\napple\t1\n", "TSV, header: key, value"),
            ("login_title\tEnter your name\nb\tc\n", tsv),
            ("key\tvalue\t\napple\t1\t\n", "CSV, tab, 2 columns, header: key,value"),
            ("\"key\"\t\"value\"\n1\t\"a\"\n", "CSV, tab, 2 columns, header: key,value"),
            ("apple\t\npear\t\n", tsv),
            ("fields\tid,key,value\nrow1\t1,color,red\n", tsv),
            ("a\t{\"x\":1,\"y\":2}\n", tsv),
            ("key,value\nfields,id;key;value\n", "CSV, `,`, 2 columns, header: key,value"),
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
    fn csv_without_a_known_header_is_read_only_by_column_numbers() {
        let numbered =
            ReadOptions { columns: Some(["1", "2"].map(str::to_owned)), ..ReadOptions::default() };
        let comma = "CSV, `,`, 2 columns, no header";
        for (text, description) in [
            ("alpha,beta\napple,red\n", comma),
            ("\"apple\"\t\"1\"\n\"pear\"\t\"2\"\n", "CSV, tab, 2 columns, no header"),
            ("apple\t\"say \"\"hi\"\"\"\npear\t2\n", "CSV, tab, 2 columns, no header"),
            ("apple\t\"two\nlines\"\npear\t2\n", "CSV, tab, 2 columns, no header"),
            ("apple\t\"a\ttab\"\npear\t2\n", "CSV, tab, 2 columns, no header"),
            ("apple\t1\t\npear\t2\t\n", "CSV, tab, 3 columns, no header"),
            ("\"a\",\"x\ty\"\n\"b\",\"z\tw\"\n", comma),
            ("a,\"x\ty\"\nb,\"z\tw\"\n", comma),
            ("country,2024\nNorway,5\n", comma),
            ("apple,1\npear,2\n", comma),
            ("apple, 1\npear, 2\n", comma),
            ("apple,\"red, juicy\"\npear,\n\n,,\n", comma),
            ("sep=;\r\napple;1\r\n", "CSV, `;`, 2 columns, no header"),
            ("apple;1,50\npear;2\n", "CSV, `;`, 2 columns, no header"),
            ("apple,\"red; juicy\"\npear,green\n", comma),
            ("apple;\"1,5\"\npear;\"2,5\"\n", "CSV, `;`, 2 columns, no header"),
            ("name,Alice\nuser:1,text\n", comma),
            ("key1,value1\nkey2,value2\n", comma),
            ("a,x\nb,\"y\tz\"\nc,w\n", comma),
            ("apple|1\rpear|2\r", "CSV, `|`, 2 columns, no header"),
            ("apple,\"1\n2\"\rpear,2\r", "CSV, `,`, 2 columns, no header"),
        ] {
            let refusal = guessed(text).unwrap_err();
            assert!(refusal.contains("could be a header or data"), "{text}: {refusal}");
            assert!(refusal.ends_with("use --columns 1,2 if it is data"), "{text}: {refusal}");
            assert_eq!(describe(text, &numbered).as_deref(), Ok(description), "{text}");
        }
    }

    #[test]
    fn ambiguous_layout_fails_with_a_hint() {
        for (text, expected_message, expected_hint) in [
            ("a,b;c\nd,e;f\n", "could be `;` or `,`", "--separator"),
            ("apple;1,50\npear;2,30\n", "could be `;` or `,`", "--separator ';'"),
            ("Fruit\napple,1\npear,2\n", "its first line, Fruit,", "if it is a title"),
            ("name\tprice\napple\t1\n", "could be a header or data", "--format tsv"),
            ("Fruit,\napple,red\n", "its first line, Fruit, has no value", "--columns 1,2"),
            ("Fruit\t\napple\tred\n", "its first line, Fruit, has no value", "--format tsv"),
            ("id,name,age\n1,Ann,3\n", "has 3 columns", "is a header, use --columns id,name;"),
            (",name,price\n0,a,5\n", "has 3 columns", "name two of its columns"),
            ("# Jan 6, 2027\nkey,value\n", "comes before the header", "remove it if it is a title"),
            ("a|x,y\nb|z,w\n", "could be `|` or `,`", "--separator '|'"),
            ("a,1\nb,2\nkey;value\nc;3\n", "line 1 comes before the header", "if it is a title"),
            ("a\t1\nid,key,value\n", "line 1 comes before the header", "--columns 1,2"),
            ("name,price\napple,1\n", "could be a header or data", "--columns name,price"),
            ("fruit\teuro\napple\t1\npear\t2.5\n", "could be a header", "--columns fruit,euro"),
            ("1,2\n3,4\n", "could be a header", "remove it if"),
            ("fruit,in euro\na,1\nb,2\n", "could be a header", "--columns fruit,'in euro'"),
            ("fruit;euro, net\na;1\nb;\nc;2\n", "could be a header", "remove it"),
            ("user_id\tEmail\n1\ta@b\n", "could be a header", "--columns user_id,Email"),
            ("userId\tfullName\n1\tAnn\n", "could be a header", "--columns userId,fullName"),
            ("Product Name\tlabels\na\tb\n", "could be a header", "--format tsv"),
            ("Fruit, 2024\na\tx,1\nb\ty,2\n", "has no tab, but the others", "is a title"),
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
        let cut_off = describe("a,hello, you\nb,bye\n", &named(columns("1", "2"), None));
        assert!(cut_off.unwrap_err().contains("3 cells, but others have 2"));
        let cut_off = describe("1,Doe, John\n2,Smith\n", &named(columns("2", "1"), None));
        assert!(cut_off.unwrap_err().contains("3 cells, but others have 2"));
        let colon = describe("apple:1\npear:2\n", &named(columns("1", "2"), Some(b':')));
        assert_eq!(colon.as_deref(), Ok("CSV, `:`, 2 columns, no header"));
        let tabs = "key\tvalue\napple\t1\n";
        assert_eq!(
            describe(tabs, &named(columns("1", "2"), None)).as_deref(),
            Ok("TSV, no header")
        );
    }

    #[test]
    fn options_do_not_let_a_tab_join_or_split_cells() {
        let numbered =
            ReadOptions { columns: Some(["1", "2"].map(str::to_owned)), ..ReadOptions::default() };
        let ragged = describe("a\tx\nb\ty\tnote\n", &numbered);
        assert_eq!(ragged.as_deref(), Ok("CSV, tab, 3 columns, no header"));
        let named =
            ReadOptions { columns: Some(["n", "p"].map(str::to_owned)), ..ReadOptions::default() };
        assert_eq!(describe("n\tp\na\tx\n", &named).as_deref(), Ok("TSV, 2 columns, header: n,p"));
        let csv = ReadOptions { format: Some(InputFormat::Csv), ..ReadOptions::default() };
        assert!(describe("a,x\ty\nb,z\tw\n", &csv).unwrap_err().contains("is ambiguous"));
        assert!(describe("a\t1,5\nb\t2,5\n", &csv).unwrap_err().ends_with("--separator tab"));
        assert!(describe("a\tx\n", &csv).unwrap_err().contains("could be a header"));
        let csv = ReadOptions { columns: numbered.columns, ..csv };
        let addresses = describe("a\t\"x, 4\ny, z\"\nb\t\"x, 5\ny, z\"\n", &csv);
        assert_eq!(addresses.as_deref(), Ok("CSV, tab, 2 columns, no header"));
        assert_eq!(describe("a\tx\n", &csv).as_deref(), Ok("CSV, tab, 2 columns, no header"));
    }
}
