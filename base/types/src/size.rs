//! Sizes with binary units, as in Docker.

/// Parses a number of bytes with an optional binary unit: `512`, `64m`, `1.5GiB`.
pub fn bytes(text: &str) -> Result<u64, String> {
    let syntax_error =
        || "it must be a size like 512, 64m or 1.5g (units b, k, m, g, t)".to_owned();
    let lower = text.trim().to_ascii_lowercase();
    let end = lower.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(lower.len());
    let (number, unit) = lower.split_at(end);
    let unit = unit.trim_start();
    let letter = match unit {
        "" | "b" => "",
        _ => unit.strip_suffix("ib").or_else(|| unit.strip_suffix('b')).unwrap_or(unit),
    };
    let shift_bits = match letter {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        "t" => 40,
        "p" => 50,
        _ => return Err(syntax_error()),
    };
    let too_large = || "it is too large".to_owned();
    match number.split_once('.') {
        None => {
            let number: u64 = number.parse().map_err(|_| syntax_error())?;
            number.checked_mul(1 << shift_bits).ok_or_else(too_large)
        }
        Some(_) => {
            let number: f64 = number.parse().map_err(|_| syntax_error())?;
            #[expect(clippy::cast_precision_loss, reason = "a power of two is exact")]
            let bytes = number * (1_u64 << shift_bits) as f64;
            // Just below 2^63, so that the cast below is in range.
            if bytes >= 9e18 {
                return Err(too_large());
            }
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "in range and without a sign, parts of a byte are dropped"
            )]
            Ok(bytes as u64)
        }
    }
}
