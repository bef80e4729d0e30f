//! Comma-separated fields. `"` encloses a field, and `""` is a quote in it: `a,"b,""c"""`.

use std::iter::Peekable;
use std::str::Chars;

/// Splits a line into its fields, and removes their quotes.
pub fn fields(line: &str) -> Result<Vec<String>, String> {
    let mut fields = vec![];
    let mut chars = line.chars().peekable();
    loop {
        let is_quoted = chars.next_if_eq(&'"').is_some();
        fields.push(if is_quoted { quoted_field(&mut chars)? } else { plain_field(&mut chars)? });
        match chars.next() {
            None => return Ok(fields),
            Some(',') => {}
            Some(next) => return Err(format!("expected ',' after a closing '\"', found {next:?}")),
        }
    }
}

/// Reads a field after its opening quote, including the closing one.
fn quoted_field(chars: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let mut field = String::new();
    loop {
        match chars.next().ok_or("a '\"' is not closed")? {
            '"' if chars.next_if_eq(&'"').is_none() => return Ok(field),
            character => field.push(character),
        }
    }
}

fn plain_field(chars: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let field: String = std::iter::from_fn(|| chars.next_if(|next| *next != ',')).collect();
    if field.contains('"') {
        return Err("a '\"' must enclose a whole value".to_owned());
    }
    Ok(field)
}
