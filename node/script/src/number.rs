//! Formats numbers as Redis does. Lua has only doubles.

/// Formats a command argument or a score as Redis 7.2 does: an integer in full, otherwise with the
/// fewest digits that round-trip.
pub fn exact(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= (1u64 << 62) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((digits, exponent)) = split(&scientific) else { return scientific.to_lowercase() };
    let decimals = digits.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    if (-7..7).contains(&decimals) || decimals > 0 && exponent.abs() < 4 {
        number.to_string()
    } else {
        format!("{digits}e{exponent:+}")
    }
}

/// Formats a JSON number like C's `%.14g`.
pub(crate) fn rounded(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e14 && number != 0.0 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.13e}");
    let Some((digits, exponent)) = split(&scientific) else { return scientific.to_lowercase() };
    if (-4..14).contains(&exponent) {
        trim(&format!("{number:.*}", (13 - exponent) as usize)).to_string()
    } else {
        format!("{}e{exponent:+03}", trim(digits))
    }
}

/// Returns the digits and the exponent, or `None` for infinity and NaN.
fn split(scientific: &str) -> Option<(&str, i32)> {
    let (digits, exponent) = scientific.split_once('e')?;
    Some((digits, exponent.parse().ok()?))
}

fn trim(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}

/// Returns the number in `value`, if any. mlua presents integral doubles as integers.
pub(crate) fn from_value(value: &mlua::Value) -> Option<f64> {
    match value {
        mlua::Value::Integer(integer) => Some(*integer as f64),
        mlua::Value::Number(number) => Some(*number),
        _ => None,
    }
}
