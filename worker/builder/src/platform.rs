//! Parses and formats platforms as Docker does.

use types::Platform;

/// Operating systems of images. Only those for Linux run programs; the others receive
/// cross-compiled files.
const SYSTEMS: [&str; 8] =
    ["linux", "darwin", "freebsd", "netbsd", "openbsd", "wasi", "wasip1", "windows"];

/// The variant as Docker shows it: empty for `arm64/v8`, which is the default of 64-bit ARM.
pub(crate) fn shown_variant(platform: &Platform) -> &str {
    match (platform.architecture.as_str(), platform.variant.as_str()) {
        ("arm64", "v8") => "",
        (_, variant) => variant,
    }
}

/// Formats a platform like `linux/arm/v7`.
pub(crate) fn format_platform(platform: &Platform) -> String {
    let variant = shown_variant(platform);
    let slash = if variant.is_empty() { "" } else { "/" };
    format!("{}/{}{slash}{variant}", platform.os, platform.architecture)
}

/// Parses `linux/arm/v7`.
pub fn parse_platform(text: &str) -> Result<Platform, String> {
    let parts: Vec<&str> = text.split('/').collect();
    let (os, architecture, variant) = match parts[..] {
        [os, architecture] => (os, architecture, ""),
        [os, architecture, variant] => (os, architecture, variant),
        _ => ("", "", ""),
    };
    if !SYSTEMS.contains(&os) || architecture.is_empty() {
        return Err(format!("platform {text:?} is not supported: use one like linux/amd64"));
    }
    Ok(Platform { variant: variant.to_owned(), ..Platform::new(os, architecture) })
}
