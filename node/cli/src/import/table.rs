//! Tables of cells: which separator, which columns, and whether the first lines are names.
//!
//! What programs write and people type is told apart by what the records of the beginning have in common. Where two
//! readings are left, the user is asked: a wrong guess would store every pair wrongly.

use std::fmt;

use super::csv::{AfterQuote, Cell, Record, is_blank};
use super::layout::{Form, Layout, Unclear, Wishes};
use super::line::{One, Pair, pair};
use crate::output::counted;

/// Most records at the beginning that are looked at.
const LOOK: usize = 1_000;
/// Names of columns stand in one of the first records.
const HEADER_WITHIN: usize = 10;
/// What the first line of a table is called where it names its columns; two of them are no pair, most likely.
const TITLES: [&str; 16] = [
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

/// How the cells of a table are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// What stands between two cells.
    pub separator: u8,
    /// Whether a space follows it everywhere and belongs to it.
    pub spaced: bool,
    /// Records before the first pair.
    pub head: u64,
    /// The column of the key, from 0.
    pub key: usize,
    /// The column of the value, from 0.
    pub value: usize,
    /// How many cells a record may have.
    pub width: usize,
    /// Whether empty cells stand behind the names of the columns.
    pub trails: bool,
    /// The names of the columns, if it has any.
    pub header: Option<Vec<String>>,
}

impl Table {
    /// The pair of one record; none where it is blank, or the names of the columns once more.
    ///
    /// # Errors
    /// What is wrong, without the place.
    pub fn pair(&self, mut cells: Vec<Cell>) -> Result<Option<Pair>, String> {
        let again = || {
            let header = self.header.as_ref()?;
            Some(names(&cells).eq(header.iter().map(String::as_str)))
        };
        if is_blank(&cells) || again() == Some(true) {
            return Ok(None);
        }
        cells.truncate(filled(&cells).max(self.width));
        let (found, between) = (cells.len(), shown(self.separator));
        if found > self.width {
            return Err(format!(
                "it has {found} cells, not {}: a cell that contains a {between} must be quoted",
                self.width
            ));
        }
        let last = self.key.max(self.value);
        if found <= last {
            return Err(format!(
                "it has {} separated by {between}, not {}",
                counted(found as u64, "cell"),
                self.width
            ));
        }
        let mut take = |column: usize| std::mem::take(&mut cells[column].text);
        let (key, value) = (take(self.key), take(self.value));
        pair(key, One::plain(value.into())).map(Some)
    }
}

/// A separator in messages.
fn shown(separator: u8) -> String {
    if separator == b'\t' { "tab".into() } else { format!("`{}`", char::from(separator)) }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CSV, {}, {} columns, ", shown(self.separator), self.width)?;
        let Some(header) = &self.header else {
            f.write_str("no header")?;
            return match (self.key, self.value) {
                (0, 1) => Ok(()),
                (key, value) => {
                    write!(f, ", key in column {}, value in column {}", key + 1, value + 1)
                }
            };
        };
        write!(f, "header: {}", header.join(","))?;
        match (&header[self.key], &header[self.value]) {
            (key, value) if self.width > 2 || (self.key, self.value) != (0, 1) => {
                write!(f, "; `{key}` is the key, `{value}` the value")
            }
            _ => Ok(()),
        }
    }
}

/// What ends the lines of a text: old programs write a carriage return alone.
///
/// Quoted cells do not count: Excel on a Mac ends lines with a carriage return, and those in a cell with a line feed.
pub fn line_end(text: &[u8]) -> u8 {
    let between = |byte: &u8| matches!(byte, b'\t' | b',' | b';' | b'|' | b'{');
    let text: Vec<u8> = text.split(|byte| *byte == b'"').step_by(2).flatten().copied().collect();
    let mut parts = text.split(|byte| *byte == b'\r').filter(|part| !part.trim_ascii().is_empty());
    let returns = !text.contains(&b'\n') && text.contains(&b'\r');
    if returns && parts.all(|part| part.iter().any(between)) { b'\r' } else { b'\n' }
}

/// The lines of a text with their ends; without the last one, which may go on, unless the text is whole.
fn lines(text: &[u8], whole: bool) -> impl Iterator<Item = &[u8]> {
    let end = line_end(text);
    text.split_inclusive(move |byte| *byte == end)
        .filter(move |line| whole || line.ends_with(&[end]))
}

/// The beginning of a text, cut by one separator.
struct Cut {
    separator: u8,
    /// Blank ones too, up to the first flaw.
    records: Vec<Vec<Cell>>,
    /// Whether quotes enclose cells as they should.
    sound: bool,
}

impl Cut {
    fn of(text: &[u8], whole: bool, separator: u8) -> Self {
        let (mut records, mut record) = (Vec::new(), Record::new(separator, false));
        let mut open = false;
        for line in lines(text, whole) {
            match record.take(line) {
                Ok(ends) => open = !ends,
                Err(AfterQuote) => return Self { separator, records, sound: false },
            }
            if !open {
                records.push(record.cells());
            }
            if records.len() == LOOK {
                break;
            }
        }
        Self { separator, records, sound: !(open && whole) }
    }

    /// How many records have several cells, and how many have any.
    fn share(&self, head: usize) -> (usize, usize) {
        let filled = || self.records.iter().skip(head).filter(|cells| !is_blank(cells));
        (filled().filter(|cells| cells.len() > 1).count(), filled().count())
    }
}

/// Cells up to the last one that holds something.
fn filled(cells: &[Cell]) -> usize {
    let holds = |cell: &Cell| !is_blank(std::slice::from_ref(cell));
    cells.iter().rposition(holds).map_or(0, |last| last + 1)
}

/// The names in a header.
fn names(cells: &[Cell]) -> impl Iterator<Item = &str> {
    cells[..filled(cells)].iter().map(name)
}

fn name(cell: &Cell) -> &str {
    std::str::from_utf8(cell.text.trim_ascii()).unwrap_or_default()
}

/// Whether quotes enclose the cells of a text with tabs, and are no part of them.
fn quotes_enclose(text: &[u8], whole: bool) -> bool {
    let Cut { records, sound, .. } = Cut::of(text, whole, b'\t');
    let mut filled = records.iter().filter(|cells| !is_blank(cells)).peekable();
    let doubled = records.iter().flatten().any(|cell| cell.doubled);
    // What needs quotes, as spreadsheets see it.
    let holds = |cell: &Cell| cell.text.iter().any(|byte| matches!(byte, b'\n' | b'\r' | b'\t'));
    let needed = records.iter().flatten().any(|cell| cell.quoted && holds(cell));
    let keys = filled.peek().is_some() && filled.all(|cells| cells[0].quoted);
    sound && (doubled || needed || keys)
}

/// Finds the layout of a text of lines.
///
/// # Errors
/// See [`Unclear`].
pub fn find(text: &[u8], whole: bool, wishes: &Wishes) -> Result<Layout, Unclear> {
    let told = told(text);
    let separators = match (wishes.separator.or(told), wishes.form) {
        (Some(separator), _) => vec![separator],
        (None, Some(Form::Tsv)) => vec![b'\t'],
        _ => vec![b'\t', b';', b',', b'|'],
    };
    let cuts: Vec<Cut> = separators.iter().map(|one| Cut::of(text, whole, *one)).collect();
    let lines_will_do = |separator: u8, table: &Table| {
        let plain = (table.key, table.value, table.width) == (0, 1, 2);
        let asked = wishes.form == Some(Form::Csv) || wishes.separator.is_some();
        let tsv = wishes.form == Some(Form::Tsv);
        separator == b'\t'
            && plain
            && !asked
            && (tsv || !(table.trails || quotes_enclose(text, whole)))
    };
    let numbers = wishes.columns.as_ref().and_then(columns);
    if numbers.is_none() {
        for Cut { separator, records, .. } in &cuts {
            if let Some(table) = with_header(*separator, records, wishes.columns.as_ref())? {
                return Ok(match lines_will_do(*separator, &table) {
                    true => Layout::Lines(table.head),
                    false => Layout::Table(table),
                });
            }
        }
    }
    if let (None, Some([key, value])) = (numbers, &wishes.columns) {
        return Err(Unclear {
            what: format!("no header with the columns `{key}` and `{value}` was found"),
            next: "use the names in the file's header, or column numbers: --columns 1,2".into(),
        });
    }
    let mut filled = lines(text, whole).filter(|line| !line.trim_ascii().is_empty());
    let tab = filled.next().is_none_or(|line| line.contains(&b'\t'));
    let free = wishes.form != Some(Form::Csv) && numbers.is_none() && wishes.separator.is_none();
    if wishes.form == Some(Form::Tsv) && numbers.is_none() {
        return Ok(Layout::Lines(0));
    }
    if free && tab && told.is_none() && !quotes_enclose(text, whole) {
        return Ok(Layout::Lines(0));
    }
    let head = usize::from(told.is_some());
    let Cut { separator, records, .. } = choose(&cuts, head)?;
    let separator = *separator;
    let table = without_header(separator, &records[head..], numbers)?;
    Ok(match lines_will_do(separator, &table) {
        true => Layout::Lines(head as u64),
        false => Layout::Table(Table { head: head as u64, ..table }),
    })
}

/// The separator that the first line tells, as Excel reads and writes it: `sep=;`.
fn told(text: &[u8]) -> Option<u8> {
    let first = lines(text, true).next()?.trim_ascii_end();
    let first =
        first.strip_prefix(b"\"").map_or(first, |text| text.strip_suffix(b"\"").unwrap_or(text));
    match first {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator] => Some(*separator),
        // The tab is taken for a space at the end.
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'='] => Some(b'\t'),
        _ => None,
    }
}

/// Columns that are named by their numbers, from 1.
fn columns(columns: &[String; 2]) -> Option<(usize, usize)> {
    let number = |text: &String| text.parse::<usize>().ok().filter(|number| *number > 0);
    Some((number(&columns[0])? - 1, number(&columns[1])? - 1))
}

/// The table with a line that names the columns of key and value.
fn with_header(
    separator: u8,
    records: &[Vec<Cell>],
    columns: Option<&[String; 2]>,
) -> Result<Option<Table>, Unclear> {
    let wanted = columns.map_or(["key", "value"], |[key, value]| [key.as_str(), value.as_str()]);
    let is =
        |cells: &[Cell], name: &str| names(cells).position(|cell| cell.eq_ignore_ascii_case(name));
    let found = records
        .iter()
        .take(HEADER_WITHIN)
        .enumerate()
        .find_map(|(at, cells)| Some((at, is(cells, wanted[0])?, is(cells, wanted[1])?)));
    let Some((at, key, value)) = found else { return Ok(None) };
    let header: Vec<String> = names(&records[at]).map(str::to_owned).collect();
    // A title has one cell. More than that may be a pair.
    if let Some(above) = records[..at].iter().position(|cells| filled(cells) > 1) {
        let (above, at) = (above + 1, at + 1);
        return Err(Unclear {
            what: format!("line {above} comes before the header on line {at}"),
            next: "remove it, or select the columns by number: --columns 1,2".into(),
        });
    }
    Ok(Some(Table {
        separator,
        spaced: spaced(&records[at..]),
        head: at as u64 + 1,
        key,
        value,
        width: header.len(),
        trails: records[at].len() > header.len(),
        header: Some(header),
    }))
}

/// Whether a space stands behind each separator.
fn spaced(records: &[Vec<Cell>]) -> bool {
    let cells =
        || records.iter().flat_map(|cells| cells.iter().skip(1)).filter(|cell| !cell.quoted);
    let filled = || cells().filter(|cell| !cell.text.is_empty());
    filled().count() > 1 && filled().all(|cell| cell.text.starts_with(b" "))
}

/// The separator that cuts every record, or most.
fn choose(cuts: &[Cut], head: usize) -> Result<&Cut, Unclear> {
    let cuts_all = |cut: &&Cut| {
        let (several, filled) = cut.share(head);
        cut.sound && several > 0 && several == filled
    };
    let mut all: Vec<&Cut> = cuts.iter().filter(cuts_all).collect();
    let others_cut = all.len() > 1;
    all.retain(|cut| !(others_cut && cut.separator == b',' && is_decimal(&cut.records)));
    match all[..] {
        [one] => return Ok(one),
        [] => {}
        _ => {
            let shown: Vec<String> = all.iter().map(|cut| shown(cut.separator)).collect();
            return Err(Unclear {
                what: format!("the separator is ambiguous: it could be {}", shown.join(" or ")),
                next: "specify the separator, as in --separator ';'".into(),
            });
        }
    }
    // Lines that it does not cut, or cuts wrongly, are named when they are read.
    let best = cuts.iter().max_by_key(|cut| cut.share(head).0);
    let most = |cut: &&Cut| matches!(cut.share(head), (several, filled) if 2 * several > filled);
    best.filter(most).ok_or_else(|| Unclear {
        what: "there is no tab, comma, semicolon or | between key and value in its first lines"
            .into(),
        next:
            "use key<TAB>value lines, CSV or JSON, or specify the separator, as in --separator ':'"
                .into(),
    })
}

/// Whether every comma stands between digits.
fn is_decimal(records: &[Vec<Cell>]) -> bool {
    let filled = || records.iter().filter(|cells| !is_blank(cells));
    filled().flat_map(|cells| cells.windows(2)).all(|pair| {
        let before = pair[0].text.last().is_some_and(u8::is_ascii_digit);
        before && pair[1].text.first().is_some_and(u8::is_ascii_digit)
    })
}

/// The table whose first record is a pair, or is asked about.
fn without_header(
    separator: u8,
    records: &[Vec<Cell>],
    numbers: Option<(usize, usize)>,
) -> Result<Table, Unclear> {
    let rows: Vec<&Vec<Cell>> = records.iter().filter(|cells| !is_blank(cells)).collect();
    let mut widths: Vec<usize> =
        rows.iter().map(|cells| filled(cells)).filter(|w| *w > 1).collect();
    widths.sort_unstable();
    // What most records have; a record with more is named when it is read.
    let width =
        widths.chunk_by(|a, b| a == b).max_by_key(|same| same.len()).map_or(2, |same| same[0]);
    let table = |key, value, width| Table {
        separator,
        spaced: spaced(records),
        head: 0,
        key,
        value,
        width,
        trails: false,
        header: None,
    };
    if let Some((key, value)) = numbers {
        return Ok(table(key, value, width.max(key.max(value) + 1)));
    }
    if width > 2 {
        return Err(Unclear {
            what: format!("it has {width} columns and no header that names `key` and `value`"),
            next: "select the key and value columns by number or name: --columns 1,2".into(),
        });
    }
    if let Some(first) = rows.first().filter(|_| looks_like_names(&rows)) {
        let first: Vec<&str> = names(first).collect();
        let first = first.join(",");
        return Err(Unclear {
            what: format!("its first line, {first}, could be a header or data"),
            next: format!("use --columns {first} if it is a header, --columns 1,2 if it is data"),
        });
    }
    Ok(table(0, 1, 2))
}

/// Whether the first record names the columns, most likely: by its words, or since only its value is no number.
fn looks_like_names(rows: &[&Vec<Cell>]) -> bool {
    let [first, rest @ ..] = rows else { return false };
    let title = |name: &str| TITLES.iter().any(|title| name.eq_ignore_ascii_case(title));
    let number = |cells: &Vec<Cell>| {
        let text = cells.get(1).and_then(|cell| std::str::from_utf8(&cell.text).ok()).unwrap_or("");
        text.trim().replace(',', ".").parse::<f64>().is_ok()
    };
    let by_words = names(first).count() == 2 && names(first).all(title);
    by_words || (rest.len() > 1 && !number(first) && rest.iter().all(|cells| number(cells)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str, wishes: &Wishes) -> Result<String, String> {
        let found = find(text.as_bytes(), true, wishes);
        found
            .map(|layout| layout.to_string())
            .map_err(|unclear| format!("{} -> {}", unclear.what, unclear.next))
    }

    fn guessed(text: &str) -> Result<String, String> {
        of(text, &Wishes::default())
    }

    #[test]
    fn tables_as_people_and_programs_write_them() {
        let (tsv, comma) = ("TSV, no header", "CSV, `,`, 2 columns, no header");
        for (text, said) in [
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
            assert_eq!(guessed(text).as_deref(), Ok(said), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_known_is_asked_for() {
        for (text, what, next) in [
            ("a,b;c\nd,e;f\n", "could be `;` or `,`", "--separator"),
            ("a,b,c\nd,e,f\n", "has 3 columns", "--columns 1,2"),
            ("name,price\napple,1\n", "could be a header or data", "--columns name,price"),
            ("fruit,euro\napple,1\npear,2.5\n", "could be a header", "--columns 1,2"),
            ("apple=1\npear=2\n", "no tab, comma, semicolon or |", "--separator"),
            ("a,b\nkey,value\nc,d\n", "line 1 comes before the header", "--columns 1,2"),
        ] {
            let said = guessed(text).unwrap_err();
            let (found, hint) = said.split_once(" -> ").unwrap();
            assert!(found.contains(what) && hint.contains(next), "{text}: {said}");
        }
    }

    #[test]
    fn what_is_named_is_taken() {
        let columns = |key: &str, value: &str| Some([key.to_owned(), value.to_owned()]);
        let named = |columns, separator| Wishes { columns, separator, ..Wishes::default() };
        let three = "id,name,price\n1,apple,5\n";
        let by_name =
            "CSV, `,`, 3 columns, header: id,name,price; `name` is the key, `price` the value";
        assert_eq!(of(three, &named(columns("name", "price"), None)).as_deref(), Ok(by_name));
        let by_number = "CSV, `,`, 3 columns, no header, key in column 3, value in column 1";
        assert_eq!(of(three, &named(columns("3", "1"), None)).as_deref(), Ok(by_number));
        assert!(of(three, &named(columns("name", "euro"), None)).unwrap_err().contains("`euro`"));
        let colon = of("apple:1\npear:2\n", &named(None, Some(b':')));
        assert_eq!(colon.as_deref(), Ok("CSV, `:`, 2 columns, no header"));
        let tabs = "key\tvalue\napple\t1\n";
        assert_eq!(of(tabs, &named(columns("1", "2"), None)).as_deref(), Ok("TSV, no header"));
    }

    #[test]
    fn records_become_pairs_or_say_what_is_wrong() {
        let text = "key;value;note\napple;1;a\n";
        let Ok(Layout::Table(table)) = find(text.as_bytes(), true, &Wishes::default()) else {
            panic!()
        };
        let pair = |line: &str| {
            let mut record = Record::new(b';', false);
            record.take(line.as_bytes()).unwrap();
            table.pair(record.cells())
        };
        let apple = pair("apple;1;;;").unwrap().unwrap();
        assert_eq!((&apple.key[..], &apple.values[0].bytes[..]), (&b"apple"[..], &b"1"[..]));
        assert_eq!(pair(";;"), Ok(None));
        assert_eq!(pair("key;value;note"), Ok(None), "two files, one behind the other");
        assert!(pair("apple;1;a;b").unwrap_err().contains("4 cells, not 3"));
        assert!(pair("apple").unwrap_err().contains("1 cell separated by `;`"));
        assert!(pair(";1").unwrap_err().contains("the key is empty"));
    }
}
