//! Validates names, hostnames and users.

use std::fmt::Display;

use template::task::HOSTNAME_LEN_MAX;

use super::{Checked, Invalid};

/// Maximum length of a name, as for DNS labels.
const NAME_LEN_MAX: usize = 63;
/// Maximum length of a domain name (RFC 1035).
const DOMAIN_LEN_MAX: usize = 253;

/// Validates a name that must be a DNS label: `^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$`, at most 63
/// characters.
pub fn name(field: &str, name: &str) -> Checked {
    if name.is_empty() {
        return Err(Invalid::new(field, "name must be provided"));
    }
    if !name.chars().all(is_label_symbol) || !has_alphanumeric_ends(name) {
        let problem = format!(
            "{name:?} must be valid as a DNS name component: letters, digits, '-' and '_', with a \
             letter or digit at both ends"
        );
        return Err(Invalid::new(field, problem));
    }
    let len = name.len();
    if len > NAME_LEN_MAX {
        let problem =
            format!("name must be {NAME_LEN_MAX} characters or fewer, {name:?} has {len}");
        return Err(Invalid::new(field, problem));
    }
    Ok(())
}

fn is_label_symbol(symbol: char) -> bool {
    symbol.is_ascii_alphanumeric() || matches!(symbol, '-' | '_')
}

fn has_alphanumeric_ends(text: &str) -> bool {
    let is_alphanumeric = |symbol: char| symbol.is_ascii_alphanumeric();
    text.starts_with(is_alphanumeric) && text.ends_with(is_alphanumeric)
}

/// Validates a hostname: labels of letters, digits, `-` and `_`, separated by dots. A template
/// passes here, because `check_placeholders` expands it for a sample task. An empty hostname is
/// valid and selects the task ID.
pub fn hostname(field: &str, name: &str) -> Checked {
    let is_valid_label = |label: &str| {
        let has_valid_ends = !label.starts_with('-') && !label.ends_with('-');
        !label.is_empty() && label.chars().all(is_label_symbol) && has_valid_ends
    };
    let is_template = name.contains("{{") && !name.contains('\0');
    let is_literal = name.len() <= HOSTNAME_LEN_MAX && name.split('.').all(is_valid_label);
    if name.is_empty() || is_template || is_literal {
        return Ok(());
    }
    let problem = format!(
        "{name:?} is not a valid hostname: use labels of letters, digits, '-' and '_', separated \
         by dots, with {HOSTNAME_LEN_MAX} characters or fewer in total"
    );
    Err(Invalid::new(field, problem))
}

/// Validates a domain name: labels of letters, digits, `-` and `_`, separated by dots, with an
/// optional dot at the end.
pub(super) fn domain_name(field: &str, name: &str) -> Checked {
    let is_valid_label = |label: &str| {
        (1..=NAME_LEN_MAX).contains(&label.len()) && label.chars().all(is_label_symbol)
    };
    let labels = name.strip_suffix('.').unwrap_or(name);
    if name.len() <= DOMAIN_LEN_MAX && labels.split('.').all(is_valid_label) {
        return Ok(());
    }
    let problem = format!(
        "{name:?} is not a valid DNS name: use labels of letters, digits, '-' and '_', separated \
         by dots, with {NAME_LEN_MAX} characters or fewer each"
    );
    Err(Invalid::new(field, problem))
}

/// Validates an additional name of a service or task: one or more names, separated by dots.
pub fn alias(field: &str, alias: &str) -> Checked {
    domain_name(field, alias)?;
    alias.split('.').try_for_each(|part| name(field, part))
}

/// Validates `user` or `user:group`, by name or ID. An empty text selects the image's user.
pub fn user(field: &str, user: &str) -> Checked {
    let is_forbidden =
        |symbol: char| symbol.is_whitespace() || symbol.is_control() || symbol == ':';
    let is_valid_part =
        |part: &str| !part.is_empty() && !part.starts_with('-') && !part.contains(is_forbidden);
    if user.is_empty() || user.splitn(2, ':').all(is_valid_part) {
        return Ok(());
    }
    Err(Invalid::new(field, format!("{user:?} is not valid: it must be user or user:group")))
}

/// Rejects a NUL character, at which the kernel would truncate the text.
pub(super) fn no_nul(field: impl Display, text: &str) -> Checked {
    if text.contains('\0') {
        return Err(Invalid::new(field, "must not contain a NUL character"));
    }
    Ok(())
}
