//! The options of routes, and the files with their passwords.

use passwords::Verdict;
use types::route::{self, Route};

/// Accepted routes keep their meaning when they are stored as text, which a rollback or an older
/// node reads again. Otherwise a route could lose a protection on the way.
pub(crate) fn route_options(data: &[u8]) {
    let Ok(routes) = route::list(&String::from_utf8_lossy(data)) else { return };
    let texts: Vec<String> = routes.iter().map(Route::to_string).collect();
    assert_eq!(route::list(&texts.join(" ")).as_ref(), Ok(&routes));
    for route in &routes {
        let keeps_visitors_out = route.is_protected() || route.is_in_maintenance;
        assert_eq!(route.protection().is_empty(), !keeps_visitors_out);
        assert!(route.redirect.is_none() || !route.is_protected(), "a redirect protects nothing");
        assert_ne!(route.redirect.as_ref(), Some(&route.host));
        let basic = route.basic();
        assert_eq!(basic.to_string().parse::<Route>().as_ref(), Ok(&basic));
    }
}

/// A file keeps its meaning with a byte order mark and with CRLF, and admits no empty password.
/// The target never runs bcrypt, which can take a second.
pub(crate) fn password_file(data: &[u8]) {
    let parsed = passwords::parse(data);
    let text = types::text_file::decode(data);
    // Decoding has turned invalid bytes, which the parser refuses, into a valid character.
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return;
    }
    let from_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let converted = passwords::parse(from_windows.as_bytes());
    assert_eq!(parsed.is_ok(), converted.is_ok());
    let (Ok(users), Ok(converted_users)) = (parsed, converted) else { return };
    for line in text.lines() {
        let verdict = users.check_quickly(line.as_bytes());
        assert_eq!(converted_users.check_quickly(line.as_bytes()), verdict);
        assert!(!line.starts_with('#') || verdict == Verdict::Wrong, "a comment is no user");
        let (name, _) = line.split_once(':').unwrap_or((line, ""));
        assert_ne!(users.check_quickly(format!("{name}:").as_bytes()), Verdict::Right);
    }
}
