//! Sizes with binary units, as in Docker.

/// The limit for sizes with a fraction: just below 2^63, so that the cast from a float is in range.
const FRACTIONAL_BYTES_MAX: f64 = 9e18;

/// Parses a number of bytes with an optional binary unit from `k` to `p`: `512`, `64m`, `1.5GiB`.
pub fn bytes(text: &str) -> Result<u64, String> {
    let syntax_error =
        || "it must be a size like 512, 64m or 1.5g (units b, k, m, g, t)".to_owned();
    let lower = text.trim().to_ascii_lowercase();
    let is_in_unit = |character: char| !character.is_ascii_digit() && character != '.';
    let (digits, rest) = lower.split_at(lower.find(is_in_unit).unwrap_or(lower.len()));
    let unit = rest.trim_start();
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
    // Whole numbers are parsed exactly, which a float cannot do for large ones.
    if !digits.contains('.') {
        let number: u64 = digits.parse().map_err(|_| syntax_error())?;
        return number.checked_mul(1 << shift_bits).ok_or_else(too_large);
    }
    let number: f64 = digits.parse().map_err(|_| syntax_error())?;
    #[expect(clippy::cast_precision_loss, reason = "a power of two is exact")]
    let size = number * (1_u64 << shift_bits) as f64;
    if size >= FRACTIONAL_BYTES_MAX {
        return Err(too_large());
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "in range and without a sign, parts of a byte are dropped"
    )]
    Ok(size as u64)
}
