//! Refuses a table without a known header if its first record might not be data.

use super::csv::Cell;
use super::layout::{DetectionError, column_numbers, refuse};
use super::table::{Quotes, TableLayout, filled, names};

/// A first line with a tab is probably a header if each of its cells has one of these words.
const COMMON_COLUMN_NAMES: &str = "k v id key name value code title word text description count \
    price date email type number url sku label user username item product amount qty quantity \
    city country";

/// Fails if the first record of a table without a known header has more than a key and a value, or
/// may be a title or a header. Any first record of CSV may be a header.
pub fn check_first_record(rows: &[&[Cell]], table: &TableLayout) -> Result<(), DetectionError> {
    let [first, rest @ ..] = rows else { return Ok(()) };
    let is_plain_tsv = table.quotes == Quotes::Data;
    let width = filled(first);
    let [key, value] = [0, 1].map(|column| names(first).nth(column).unwrap_or_default());
    if table.separator != b'\t' && first.iter().any(|cell| str::from_utf8(&cell.text).is_err()) {
        return refuse(
            "its first line is not UTF-8".to_owned(),
            "specify the encoding, such as --encoding windows-1252, or keep the raw bytes of a \
             file without a header with --encoding bytes --columns 1,2",
        );
    }
    if width > 2 && !is_plain_tsv {
        return refuse(
            format!("it has {width} columns and no header that names `key` and `value`"),
            &format!(
                "select the key and the value: if the first line is a header, {}; if it is data, \
                 use --columns 1,2",
                match key {
                    "" => "name two of its columns in --columns".to_owned(),
                    _ => header_remedy(key, value),
                }
            ),
        );
    }
    let data = if is_plain_tsv { "--format tsv" } else { "--columns 1,2" };
    if width == 1 && rest.iter().any(|cells| filled(cells) > 1) {
        return refuse(
            format!("its first line, {}, has no value", String::from_iter(names(first))),
            &format!("remove it if it is a title, or use {data} if it is data"),
        );
    }
    if !is_plain_tsv || (width > 1 && looks_like_header(first, rest)) {
        return refuse(
            format!("its first line, {key:.60},{value:.60}, could be a header or data"),
            &format!(
                "{} if it is a header, or use {data} if it is data",
                header_remedy(key, value)
            ),
        );
    }
    Ok(())
}

/// Fails if columns that are chosen by number would cut off the first key or value.
pub fn check_numbered(rows: &[&[Cell]], table: &TableLayout) -> Result<(), DetectionError> {
    let [first, rest @ ..] = rows else { return Ok(()) };
    let used = table.key_column.max(table.value_column) + 1;
    if table.separator != b'\t'
        && filled(first) > used
        && rest.iter().any(|cells| cells.len() == used)
    {
        return refuse(
            format!("its first line has {} cells, but others have {used}", filled(first)),
            "quote a cell that contains the separator, or give all lines the same columns",
        );
    }
    Ok(())
}

/// Whether a first record has common column names, or the only value that is not a number.
fn looks_like_header(first: &[Cell], rest: &[&[Cell]]) -> bool {
    let has_number = |cells: &&[Cell]| {
        names(cells).nth(1).is_some_and(|text| text.replace(',', ".").parse::<f64>().is_ok())
    };
    let valued = Vec::from_iter(rest.iter().copied().filter(|cells| filled(cells) > 1));
    let is_odd = valued.len() > 1 && !has_number(&first) && valued.iter().all(has_number);
    is_odd || names(first).all(is_column_name)
}

/// Whether a cell is like `email`, `user_id`, `fullName`, `Product Name` or `keys`.
fn is_column_name(cell: &str) -> bool {
    let is_common = |word: &str| {
        let singular = word.strip_suffix('s').unwrap_or(word);
        COMMON_COLUMN_NAMES.split(' ').any(|common| common == singular)
    };
    let is_letter = |c: char| c.is_alphabetic() || " _-()".contains(c);
    let last_hump =
        cell.rfind(char::is_uppercase).map(|at| &cell[at..]).filter(|hump| hump.len() > 1);
    let mut words = cell.split([' ', '_', '-']).chain(last_hump);
    let is_short = cell.split(' ').count() <= 2;
    is_short && cell.chars().all(is_letter) && words.any(|word| is_common(&word.to_lowercase()))
}

/// Says how to skip a header with these two names.
fn header_remedy(key: &str, value: &str) -> String {
    let is_usable = |name: &str| {
        let is_plain =
            !name.starts_with('-') && !name.contains(|c: char| c == ',' || c.is_control());
        is_plain && (1..=60).contains(&name.len())
    };
    let are_names = key != value && column_numbers(&[key.into(), value.into()]).is_none();
    match (shlex::try_quote(key), shlex::try_quote(value)) {
        (Ok(one), Ok(other)) if is_usable(key) && is_usable(value) && are_names => {
            format!("use --columns {one},{other}")
        }
        _ => "remove it".to_owned(),
    }
}
