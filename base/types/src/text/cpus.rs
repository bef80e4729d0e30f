//! Numbers of CPUs as text.

/// Parses a decimal number of CPUs, such as `0.5`. Returns billionths of a CPU.
pub fn nano_cpus(text: &str) -> Result<u64, String> {
    const DECIMALS: usize = 9;
    let syntax_error = || "it must be a decimal number of CPUs like 0.5 or 2".to_owned();
    if text.starts_with('-') {
        return Err("it cannot be negative".to_owned());
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) || (whole.is_empty() && fraction.is_empty()) {
        return Err(syntax_error());
    }
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > DECIMALS {
        return Err(format!("it can have at most {DECIMALS} decimals"));
    }
    let parse = |digits: &str| if digits.is_empty() { Ok(0) } else { digits.parse::<u64>() };
    let whole_cpus = parse(whole).map_err(|_| syntax_error())?;
    let nanos = parse(&format!("{fraction:0<DECIMALS$}")).map_err(|_| syntax_error())?;
    let total = whole_cpus.checked_mul(1_000_000_000).and_then(|scaled| scaled.checked_add(nanos));
    total.ok_or_else(|| "it is too large".to_owned())
}

/// Billionths of a CPU as a decimal number, rounded to thousandths.
#[must_use]
pub fn decimal(nano_cpus: u64) -> String {
    let thousandths = nano_cpus.saturating_add(500_000) / 1_000_000;
    let text = format!("{}.{:03}", thousandths / 1000, thousandths % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
